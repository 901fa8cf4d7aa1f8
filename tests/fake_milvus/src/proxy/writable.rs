//! A proxy opens a producer only under a term that the coordinator has published, and not as read-only. The simulation
//! asks for that only where WALs can change, because no other term is withheld.

use std::time::Duration;

use roost_state_machine::pb::streaming::assignment_discover_response::Response as Published;
use roost_state_machine::pb::streaming::streaming_coord_assignment_service_client as assignment;
use roost_state_machine::pb::streaming::{AssignmentDiscoverRequest, PChannelAccessMode, PChannelInfo};
use tonic::Response;

use crate::world::World;

pub const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub async fn is_writable(world: &World, info: &PChannelInfo) -> bool {
    let is_known = || world.writable_terms.lock().get(&info.name) == Some(&info.term);
    if world.etcd().is_none() || is_known() {
        return true;
    }
    let published = published_channels(world).await.unwrap_or_default();
    let writable =
        published.into_iter().filter(|info| info.access_mode() != PChannelAccessMode::PchannelAccessReadonly);
    world.writable_terms.lock().extend(writable.map(|info| (info.name, info.term)));
    is_known()
}

async fn published_channels(world: &World) -> Option<Vec<PChannelInfo>> {
    let listen = |link| async move {
        let mut client = assignment::StreamingCoordAssignmentServiceClient::new(link);
        let requests = tokio_stream::pending::<AssignmentDiscoverRequest>();
        Ok(Response::new(client.assignment_discover(requests).await?.into_inner().message().await?))
    };
    let Published::FullAssignment(full) = world.coordinator.call(listen).await.ok()??.response? else { return None };
    Some(full.assignments.into_iter().flat_map(|node| node.channels).collect())
}
