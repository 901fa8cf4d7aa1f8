//! Repeats a streaming node's calls to DataCoord as [`crate::reactions`] says.

use std::time::Duration;

use tonic::Status;

use super::node::Node;
use crate::limits;
use crate::reactions::{FlusherCall, FlusherReaction, REFUSALS_MAX};
use roost_core::pb::{common, data};

/// The mean of Milvus' pauses between two of the refusals that it counts.
const REFUSAL_PAUSE: Duration = Duration::from_secs(2);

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

/// `call_datacoord!(node, FlusherCall, method, request)`: the reply, or `None` if the node skips what it has reported.
macro_rules! call_datacoord {
    ($node:expr, $call:ident, $method:ident, $request:expr) => {{
        use roost_core::pb::data::data_coord_client::DataCoordClient;
        let (node, request): (&$crate::node::Node, _) = ($node, $request);
        let attempt =
            move || $crate::coordinator::ask!(node.world.coordinator, DataCoordClient, $method, request.clone());
        $crate::flusher_calls::repeat(node, $crate::reactions::FlusherCall::$call, attempt)
    }};
}
pub(super) use call_datacoord;

pub async fn repeat<R, F>(node: &Node, call: FlusherCall, attempt: impl Fn() -> F) -> Result<Option<R>, Status>
where
    R: DataCoordReply,
    F: Future<Output = Result<R, Status>>,
{
    let mut refusals = 0;
    loop {
        let reply = attempt().await?;
        let reaction = call.reaction_to(reply.status());
        if reaction != FlusherReaction::Proceed {
            tracing::info!(?call, ?reaction, status = ?reply.status(), "a call was refused");
        }
        refusals += u32::from(reaction != FlusherReaction::RepeatForEver);
        let pause = match reaction {
            FlusherReaction::Proceed => return Ok(Some(reply)),
            FlusherReaction::Skip => return Ok(None),
            FlusherReaction::RepeatForEver => limits::RETRY_MIN,
            _ if refusals < REFUSALS_MAX => REFUSAL_PAUSE,
            FlusherReaction::RepeatThenSkip => return Ok(None),
            FlusherReaction::RepeatThenPanic => {
                let why = format!("{call:?} was refused too often: {:?}", reply.status());
                node.dies(&why);
                return Err(Status::aborted(why));
            }
        };
        tokio::time::sleep(pause).await;
    }
}
