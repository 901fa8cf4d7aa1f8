//! Periodically checks the channels that streaming nodes hold against the committed assignments. For WALs without
//! fencing, it also checks that no two live nodes hold the same channel.

use std::sync::Arc;
use std::time::Duration;

use roost_state_machine::pb::roost_streaming::ListChannelsRequest;
use roost_state_machine::pb::roost_streaming::streaming_client::StreamingClient;
use roost_state_machine::pb::session::ListRequest;
use roost_state_machine::pb::session::session_client::SessionClient;
use roost_state_machine::pb::sim::NodesRequest;
use roost_state_machine::pb::sim::sim_client::SimClient;
use tokio::time::{sleep, timeout};
use tonic::Status;
use tonic::transport::Channel;

use super::{CALL_TIMEOUT, LoadContext, RETRY_DELAY};
use crate::check::owner::{HeldChannel, check_committed, check_single_writer};
use crate::support::client::channel;

const POLL_INTERVAL: Duration = Duration::from_millis(60);

pub async fn run(ctx: Arc<LoadContext>, sim: SimClient<Channel>, has_fencing: bool) {
    for number in 0.. {
        if ctx.is_stopped() {
            return;
        }
        let result = timeout(CALL_TIMEOUT, check_owners(&ctx, sim.clone(), number, has_fencing)).await;
        sleep(if matches!(result, Ok(Ok(()))) { POLL_INTERVAL } else { RETRY_DELAY }).await;
    }
}

async fn check_owners(
    ctx: &LoadContext,
    mut sim: SimClient<Channel>,
    number: usize,
    has_fencing: bool,
) -> Result<(), Status> {
    let held = held_channels(&mut sim).await?;
    let internal = channel(&ctx.conn(number).internal);
    if !has_fencing {
        let held_later = held_channels(&mut sim).await?;
        let live = SessionClient::new(internal.clone()).list(ListRequest::default()).await?.into_inner().workers;
        ctx.report(check_single_writer(&held, &held_later, &live.iter().map(|worker| worker.server_id).collect()));
    }
    let channels = StreamingClient::new(internal).list_channels(ListChannelsRequest {}).await?.into_inner().channels;
    let assignments = channels.into_iter().map(|row| (row.name, (row.term, row.server_id))).collect();
    ctx.report(check_committed(&held, &assignments));
    Ok(())
}

async fn held_channels(sim: &mut SimClient<Channel>) -> Result<Vec<HeldChannel>, Status> {
    let node_channels = |node: roost_state_machine::pb::sim::Node| {
        let held = move |pchannel, term| HeldChannel { pchannel, term, server_id: node.server_id };
        node.channels.into_iter().map(move |info| held(info.name, info.term))
    };
    Ok(sim.nodes(NodesRequest {}).await?.into_inner().nodes.into_iter().flat_map(node_channels).collect())
}
