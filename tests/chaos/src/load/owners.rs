//! Repeatedly compares the channels that streaming nodes hold with the assignments that were committed by then.
//! If the logs do not fence, also with each other.

use std::sync::Arc;
use std::time::Duration;

use roost_core::pb::roost_streaming::ListChannelsRequest;
use roost_core::pb::roost_streaming::streaming_client::StreamingClient;
use roost_core::pb::session::ListRequest;
use roost_core::pb::session::session_client::SessionClient;
use roost_core::pb::sim::NodesRequest;
use roost_core::pb::sim::sim_client::SimClient;
use tokio::time::{sleep, timeout};
use tonic::Status;
use tonic::transport::Channel;

use super::{CALL, PAUSE, Shared};
use crate::check::owner::{Held, committed, one_writer};
use crate::support::client::channel;

const LOOK_EVERY: Duration = Duration::from_millis(60);

pub async fn client(shared: Arc<Shared>, sim: SimClient<Channel>, fences: bool) {
    for number in 0.. {
        if shared.stopped() {
            return;
        }
        let looked = timeout(CALL, look(&shared, sim.clone(), number, fences)).await;
        sleep(if matches!(looked, Ok(Ok(()))) { LOOK_EVERY } else { PAUSE }).await;
    }
}

async fn look(shared: &Shared, mut sim: SimClient<Channel>, number: usize, fences: bool) -> Result<(), Status> {
    let held = holdings(&mut sim).await?;
    let internal = channel(&shared.through(number).internal);
    if !fences {
        let again = holdings(&mut sim).await?;
        let live = SessionClient::new(internal.clone()).list(ListRequest::default()).await?.into_inner().workers;
        shared.found(one_writer(&held, &again, &live.iter().map(|worker| worker.server_id).collect()));
    }
    let channels = StreamingClient::new(internal).list_channels(ListChannelsRequest {}).await?.into_inner().channels;
    let facts = channels.into_iter().map(|row| (row.name, (row.term, row.server_id))).collect();
    shared.found(committed(&held, &facts));
    Ok(())
}

async fn holdings(sim: &mut SimClient<Channel>) -> Result<Vec<Held>, Status> {
    let of_node = |node: roost_core::pb::sim::Node| {
        let held = move |pchannel, term| Held { pchannel, term, server_id: node.server_id };
        node.channels.into_iter().map(move |info| held(info.name, info.term))
    };
    Ok(sim.nodes(NodesRequest {}).await?.into_inner().nodes.into_iter().flat_map(of_node).collect())
}
