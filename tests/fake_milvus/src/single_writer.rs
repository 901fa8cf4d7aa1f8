//! Checks that a WAL without fencing is never open on two nodes that have sessions.

use std::sync::Arc;

use roost_state_machine::pb::session::ListRequest;
use roost_state_machine::pb::session::session_client::SessionClient;

use super::channels::OpenChannel;
use super::world::World;

/// Called when a node has opened a pchannel for appends.
pub fn check(world: &Arc<World>, open: &OpenChannel) {
    if open.wal.is_fenced() {
        return;
    }
    let name = &open.info.name;
    for other in world.nodes().iter().filter_map(|node| node.channels()) {
        if other.server_id() != open.server_id && other.writes(name) && !open.is_closed() {
            tokio::spawn(report_if_live(world.clone(), name.clone(), [other.server_id(), open.server_id]));
        }
    }
}

/// No session begins again, so nodes that have theirs now had them while both were writers.
async fn report_if_live(world: Arc<World>, pchannel: String, writers: [i64; 2]) {
    let list = |link| async move { SessionClient::new(link).list(ListRequest::default()).await };
    let live = world.coordinator.insist(list).await.into_inner().workers;
    if writers.iter().all(|id| live.iter().any(|worker| worker.server_id == *id)) {
        world.wals.record_violation(format!("{pchannel} is open on the nodes {writers:?}, which both have sessions"));
    }
}
