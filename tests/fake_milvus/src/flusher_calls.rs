//! Retries a streaming node's calls to DataCoord according to [`crate::reactions`].

use std::time::Duration;

use roost_state_machine::pb::{common, data};
use tonic::Status;

use super::node::Node;
use crate::reactions::{FAILURES_MAX, FlusherCall, FlusherReaction};
use crate::retries::Retries;

/// Milvus' mean backoff after an error that counts towards its retry limit.
const ERROR_BACKOFF: Duration = Duration::from_secs(2);

pub trait DataCoordReply {
    fn status(&self) -> Option<&common::Status>;
}

impl DataCoordReply for common::Status {
    fn status(&self) -> Option<&common::Status> {
        Some(self)
    }
}

macro_rules! replies {
    ($($reply:ident),*) => {
        $(impl DataCoordReply for data::$reply {
            fn status(&self) -> Option<&common::Status> {
                self.status.as_ref()
            }
        })*
    };
}
replies!(GetChannelRecoveryInfoResponse, GetSegmentInfoResponse, AllocSegmentResponse, DropVirtualChannelResponse);

/// `call_datacoord!(node, FlusherCall, method, request)` returns the reply, or `None` if the flusher skips the call.
macro_rules! call_datacoord {
    ($node:expr, $call:ident, $method:ident, $request:expr) => {{
        use roost_state_machine::pb::data::data_coord_client::DataCoordClient;
        let node: &$crate::node::Node = $node;
        let request = $request;
        let attempt =
            move || $crate::coordinator::call!(node.world.coordinator, DataCoordClient, $method, request.clone());
        $crate::flusher_calls::retry(node, $crate::reactions::FlusherCall::$call, attempt)
    }};
}
pub(super) use call_datacoord;

pub async fn retry<R, F>(node: &Node, call: FlusherCall, attempt: impl Fn() -> F) -> Result<Option<R>, Status>
where
    R: DataCoordReply,
    F: Future<Output = Result<R, Status>>,
{
    let mut failures = 0;
    let mut retries = Retries::start();
    loop {
        let Ok(reply) = attempt().await else {
            retries.pause().await;
            continue;
        };
        let reaction = call.reaction_to(reply.status());
        if reaction != FlusherReaction::Proceed {
            tracing::info!(?call, ?reaction, status = ?reply.status(), "a call was refused");
        }
        failures += u32::from(reaction != FlusherReaction::RepeatForEver);
        match reaction {
            FlusherReaction::Proceed => return Ok(Some(reply)),
            FlusherReaction::Skip => return Ok(None),
            FlusherReaction::RepeatForEver => retries.pause().await,
            _ if failures < FAILURES_MAX => tokio::time::sleep(ERROR_BACKOFF).await,
            FlusherReaction::RepeatThenSkip => return Ok(None),
            FlusherReaction::RepeatThenPanic => {
                let reason = format!("{call:?} was refused too often: {:?}", reply.status());
                node.crash(&reason);
                return Err(Status::aborted(reason));
            }
        }
    }
}
