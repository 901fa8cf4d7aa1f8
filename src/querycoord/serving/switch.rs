//! Switches a delegator to a new target, with fencing so that a deposed leader cannot switch it back.
//!
//! A delegator accepts any target, even an older one, and its searches then miss rows. A leader can be paused
//! indefinitely after confirming its term, so only the node's own clock can stop a late switch. The leader opens the
//! RPC with a deadline, confirms its term once the node has seen the RPC, and only then sends the request body. A node
//! drops a request that arrives after the deadline, and a new leader waits out that deadline before it switches.
//!
//! A busy node needs a longer deadline. The leader first commits `has_slow_switches`, so its successor waits as long.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures::stream::{self, StreamExt};
use http::uri::PathAndQuery;
use roost_core::nodes::milvus_channel::NodeChannel;
use roost_core::pb::common;
use roost_core::pb::milvus::GetComponentStatesRequest;
use roost_core::pb::query::SyncDistributionRequest;
use roost_core::pb::query::query_node_client::QueryNodeClient;
use tokio::sync::oneshot;
use tonic::client::Grpc;
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;

use super::action::{Action, ActionKey};

/// How long a node waits for the body of a switch request. Leaders running other Roost versions rely on this value.
pub const SWITCH_DEADLINE: Duration = Duration::from_secs(3);
/// The deadline for collections with slow switches. It allows for two RPCs to a barely responsive node.
pub const SLOW_SWITCH_DEADLINE: Duration = Duration::from_secs(12);

pub fn deadline(is_slow: bool) -> Duration {
    if is_slow { SLOW_SWITCH_DEADLINE } else { SWITCH_DEADLINE }
}

/// Blocks switches after an election for as long as a switch from the previous leader may still be executed.
pub struct SwitchFence {
    elected_at: Instant,
    /// Delegators that this leader started. The previous leader never knew them, so they need no fencing.
    exempt: BTreeSet<(i64, ActionKey)>,
}

impl SwitchFence {
    pub fn new(elected_at: Instant) -> Self {
        SwitchFence { elected_at, exempt: BTreeSet::new() }
    }

    /// Records a planned action. If the action is fenced, returns the earliest time at which it may be sent.
    pub fn blocked_until(&mut self, collection: i64, action: &Action, is_slow: bool) -> Option<Instant> {
        let until = self.elected_at + deadline(is_slow);
        if Instant::now() >= until {
            return None;
        }
        if matches!(action, Action::Watch { .. }) {
            self.exempt.insert((collection, action.key()));
        }
        let is_blocked = matches!(action, Action::Sync { .. }) && !self.exempt.contains(&(collection, action.key()));
        is_blocked.then_some(until)
    }
}

/// Sends the request if `confirm` succeeds. `confirm` is not polled until the node's deadline timer has started.
pub async fn send(
    channel: NodeChannel,
    request: SyncDistributionRequest,
    deadline: Duration,
    confirm: impl Future<Output = Result<(), Status>>,
) -> Result<Response<common::Status>, Status> {
    let (opened_tx, opened_rx) = oneshot::channel();
    let (request_tx, request_rx) = oneshot::channel();
    let mut same_connection = QueryNodeClient::new(channel.clone());
    let confirm_and_send = async move {
        // If the sender was dropped, the call has failed and returns its own error.
        if opened_rx.await.is_ok() {
            // HTTP/2 opens streams in order, so this response proves that the node has seen the switch call.
            same_connection.get_component_states(Request::new(GetComponentStatesRequest::default())).await?;
            confirm.await?;
            let _ = request_tx.send(request);
        }
        Ok(())
    };
    let (response, ()) = tokio::try_join!(open_call(channel, deadline, opened_tx, request_rx), confirm_and_send)?;
    Ok(response)
}

/// Opens the call before its body is available. Signals `opened_tx` once the connection has accepted the headers.
async fn open_call(
    channel: NodeChannel,
    deadline: Duration,
    opened_tx: oneshot::Sender<()>,
    request: oneshot::Receiver<SyncDistributionRequest>,
) -> Result<Response<common::Status>, Status> {
    let body = stream::once(async move {
        let _ = opened_tx.send(());
        stream::iter(request.await)
    });
    let mut call = Request::new(body.flatten());
    call.set_timeout(deadline);
    let mut grpc = Grpc::new(channel);
    grpc.ready().await.map_err(|error| Status::from_error(error.into()))?;
    let path = PathAndQuery::from_static("/milvus.proto.query.QueryNode/SyncDistribution");
    grpc.client_streaming(call, path, ProstCodec::default()).await
}
