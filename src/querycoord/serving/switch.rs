//! Switches a delegator to a target, so that a deposed leader cannot switch it back.
//!
//! A delegator takes any target, also an older one, and its searches then miss rows. A leader may be paused for any
//! time after it has confirmed its term, so only the node's own clock can stop a late switch. The leader opens the call
//! with a deadline, confirms its term once the node has seen that, and only then sends the request. A node drops a
//! request that comes after its deadline, and the next leader waits for as long.
//!
//! A busy node needs a longer deadline. The leader commits that for the collection first, so that the next one knows.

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

use super::order::{Order, OrderKey};

/// How long a node waits for the request of a switch. A leader of another version relies on this value.
pub const SWITCH_DEADLINE: Duration = Duration::from_secs(3);
/// The same where switches are slow. It allows for the two calls of a node that is just not silent.
pub const SLOW_SWITCH_DEADLINE: Duration = Duration::from_secs(12);

pub fn deadline(is_slow: bool) -> Duration {
    if is_slow { SLOW_SWITCH_DEADLINE } else { SWITCH_DEADLINE }
}

/// The time after an election in which a switch of the previous leader may still be executed.
pub struct LateSwitches {
    elected: Instant,
    /// The delegators that this leader has started in that time. The previous one did not know them.
    own: BTreeSet<(i64, OrderKey)>,
}

impl LateSwitches {
    pub fn since(elected: Instant) -> Self {
        LateSwitches { elected, own: BTreeSet::new() }
    }

    /// Notes a planned order, and returns the time before which it must not be given.
    pub fn holds(&mut self, collection: i64, order: &Order, are_slow: bool) -> Option<Instant> {
        let until = self.elected + deadline(are_slow);
        if Instant::now() >= until {
            return None;
        }
        if matches!(order, Order::Watch { .. }) {
            self.own.insert((collection, order.key()));
        }
        let is_held = matches!(order, Order::Sync { .. }) && !self.own.contains(&(collection, order.key()));
        is_held.then_some(until)
    }
}

/// Sends the request if `confirm` succeeds. It is first polled when the node's deadline runs.
pub async fn send(
    channel: NodeChannel,
    request: SyncDistributionRequest,
    deadline: Duration,
    confirm: impl Future<Output = Result<(), Status>>,
) -> Result<Response<common::Status>, Status> {
    let (opened, is_open) = oneshot::channel();
    let (release, released) = oneshot::channel();
    let mut same_connection = QueryNodeClient::new(channel.clone());
    let admit = async move {
        // Otherwise the call has failed, and tells why.
        if is_open.await.is_ok() {
            // HTTP/2 opens calls in order, so this answer shows that the node has seen the other call.
            same_connection.get_component_states(Request::new(GetComponentStatesRequest::default())).await?;
            confirm.await?;
            let _ = release.send(request);
        }
        Ok(())
    };
    let (answer, ()) = tokio::try_join!(open(channel, deadline, opened, released), admit)?;
    Ok(answer)
}

/// Makes the call before its request is known. Signals `opened` when the connection has taken the call's headers.
async fn open(
    channel: NodeChannel,
    deadline: Duration,
    opened: oneshot::Sender<()>,
    request: oneshot::Receiver<SyncDistributionRequest>,
) -> Result<Response<common::Status>, Status> {
    let body = stream::once(async move {
        let _ = opened.send(());
        stream::iter(request.await)
    });
    let mut call = Request::new(body.flatten());
    call.set_timeout(deadline);
    let mut grpc = Grpc::new(channel);
    grpc.ready().await.map_err(|error| Status::from_error(error.into()))?;
    let path = PathAndQuery::from_static("/milvus.proto.query.QueryNode/SyncDistribution");
    grpc.client_streaming(call, path, ProstCodec::default()).await
}
