//! Tells the coordinator that a running node lacks its pchannel, as Milvus' WAL clients do.

use std::sync::Arc;

use roost_state_machine::pb::streaming::assignment_discover_request::Command;
use roost_state_machine::pb::streaming::streaming_coord_assignment_service_client as assignment;
use roost_state_machine::pb::streaming::{
    AssignmentDiscoverRequest, CloseAssignmentDiscoverRequest, PChannelInfo, ReportAssignmentErrorRequest,
    StreamingCode, StreamingError,
};
use tonic::Response;

use crate::message::belongs_to;
use crate::world::World;

/// The report names the last term under which the WAL was opened. A later one may be committed already.
pub async fn report(world: Arc<World>, vchannel: String) -> Option<()> {
    let name = world.wals.names().into_iter().find(|name| belongs_to(&vchannel, name))?;
    let epoch = world.wals.get(&name).ok()?.last_epoch()?;
    world.node(epoch.server_id)?;
    let pchannel = Some(PChannelInfo { name, term: epoch.term, ..PChannelInfo::default() });
    let err = Some(StreamingError { code: StreamingCode::ChannelNotExist.into(), cause: "it is not here".into() });
    let commands = [
        Command::ReportError(ReportAssignmentErrorRequest { pchannel, err }),
        Command::Close(CloseAssignmentDiscoverRequest {}),
    ];
    let requests = commands.map(|command| AssignmentDiscoverRequest { command: Some(command) });
    let send = |link| {
        let requests = tokio_stream::iter(requests.clone());
        async move {
            let mut client = assignment::StreamingCoordAssignmentServiceClient::new(link);
            let mut replies = client.assignment_discover(requests).await?.into_inner();
            while replies.message().await?.is_some() {}
            Ok(Response::new(()))
        }
    };
    world.coordinator.call(send).await.ok()
}
