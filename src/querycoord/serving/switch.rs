//! Switches a delegator to a new target, with fencing so that a deposed leader cannot switch it back.
//!
//! A delegator accepts any target, even an older one, and its searches then miss rows. A leader can be paused
//! indefinitely after confirming its term, so only the node's own clock can stop a late switch. The leader opens the
//! RPC with a deadline, confirms its term once the node has seen the RPC, and only then sends the request body. A node
//! drops a request that arrives after the deadline, and a new leader waits out that deadline before it switches.
//!
//! The removal of a route is fenced in the same way. A delegator checks no version for it either, and if it gets the
//! route again, it searches without that segment until its next switch.
//!
//! A busy node needs a longer deadline. The leader first commits `has_slow_switches`, so its successor waits as long.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures::stream::{self, StreamExt};
use http::uri::PathAndQuery;
use roost_milvus::nodes::milvus_channel::NodeChannel;
use roost_state_machine::pb::common;
use roost_state_machine::pb::milvus::GetComponentStatesRequest;
use roost_state_machine::pb::query::query_node_client::QueryNodeClient;
use tokio::sync::oneshot;
use tonic::client::Grpc;
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;

use super::action::{Action, ActionKey};

/// How long a node waits for the body of a switch request. Leaders running other Roost versions rely on this value.
pub const SWITCH_DEADLINE: Duration = Duration::from_secs(3);
/// The deadline for collections with slow switches. It allows for two RPCs to a barely responsive node.
pub const SLOW_SWITCH_DEADLINE: Duration = Duration::from_secs(12);

pub const SYNC: &str = "/milvus.proto.query.QueryNode/SyncDistribution";
pub const RELEASE: &str = "/milvus.proto.query.QueryNode/ReleaseSegments";

pub fn deadline(is_slow: bool) -> Duration {
    if is_slow { SLOW_SWITCH_DEADLINE } else { SWITCH_DEADLINE }
}

/// Blocks switches and routes after an election, until a delegator has reported the effects of all requests that the
/// previous leader may have sent.
pub struct SwitchFence {
    elected_at: Instant,
    /// Delegators that this leader started. The previous leader never knew them, so they need no fencing.
    exempt: BTreeSet<(i64, ActionKey)>,
    /// Delegators that this leader stopped. A successor on the same node would get their requests.
    stopped: BTreeSet<(i64, ActionKey)>,
}

impl SwitchFence {
    pub fn new(elected_at: Instant) -> Self {
        SwitchFence { elected_at, exempt: BTreeSet::new(), stopped: BTreeSet::new() }
    }

    /// Records a planned action, whose node has last reported as of `report_as_of`. If the action is fenced, returns
    /// the time as of which the node must report first.
    pub fn blocked_until(
        &mut self,
        collection: i64,
        action: &Action,
        is_slow: bool,
        report_as_of: Option<Instant>,
    ) -> Option<Instant> {
        let until = self.elected_at + deadline(is_slow);
        if report_as_of >= Some(until) {
            return None;
        }
        let shard = |channel: &String| (collection, ActionKey::Shard(channel.clone(), action.callee()));
        match action {
            Action::Sync { channel, .. } | Action::Route { channel, .. } => {
                return (!self.exempt.contains(&shard(channel))).then_some(until);
            }
            Action::Watch { channel, .. } if !self.stopped.contains(&shard(channel)) => {
                self.exempt.insert(shard(channel));
            }
            Action::Unwatch { channel, .. } => _ = self.stopped.insert(shard(channel)),
            _ => {}
        }
        None
    }
}

/// Sends the request if `confirm` succeeds. `confirm` is not polled until the node's deadline timer has started.
pub async fn send(
    channel: NodeChannel,
    path: &'static str,
    request: impl prost::Message + 'static,
    deadline: Duration,
    confirm: impl Future<Output = Result<(), Status>>,
) -> Result<Response<common::Status>, Status> {
    let (opened_tx, opened_rx) = oneshot::channel();
    let (request_tx, request_rx) = oneshot::channel();
    let mut same_connection = QueryNodeClient::new(channel.clone());
    let confirm_and_send = async move {
        // If the sender was dropped, the call has failed and returns its own error.
        if opened_rx.await.is_ok() {
            // HTTP/2 opens streams in order, so this response proves that the node has seen the call.
            same_connection.get_component_states(Request::new(GetComponentStatesRequest::default())).await?;
            confirm.await?;
            let _ = request_tx.send(request);
        }
        Ok(())
    };
    let (response, ()) = tokio::try_join!(open_call(channel, path, deadline, opened_tx, request_rx), confirm_and_send)?;
    Ok(response)
}

/// Opens the call before its body is available. Signals `opened_tx` once the connection has accepted the headers.
async fn open_call(
    channel: NodeChannel,
    path: &'static str,
    deadline: Duration,
    opened_tx: oneshot::Sender<()>,
    request: oneshot::Receiver<impl prost::Message + 'static>,
) -> Result<Response<common::Status>, Status> {
    let body = stream::once(async move {
        let _ = opened_tx.send(());
        stream::iter(request.await)
    });
    let mut call = Request::new(body.flatten());
    call.set_timeout(deadline);
    let mut grpc = Grpc::new(channel);
    grpc.ready().await.map_err(|error| Status::from_error(error.into()))?;
    grpc.client_streaming(call, PathAndQuery::from_static(path), ProstCodec::default()).await
}
