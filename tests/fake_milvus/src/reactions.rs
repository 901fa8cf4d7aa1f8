//! What Milvus' processes do when a call to their coordinator fails. The simulated nodes follow this table, and the
//! cluster tests hold Roost to it. The source is `internal/util/grpcclient/client.go` of Milvus 2.6.22.

use std::error::Error;

use roost_core::pb::common;
use tonic::{Code, Status};

/// Milvus reconnects when more calls than this have missed their deadlines in a row (`grpc.client.maxCancelError`).
pub const MISSED_DEADLINES_MAX: u32 = 32;

/// The outcome of one attempt.
#[derive(Clone, Copy, Debug)]
pub enum CallOutcome<'a> {
    /// gRPC's OK, with the status in the reply.
    Reply(Option<&'a common::Status>),
    GrpcError(&'a Status),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reaction {
    Succeed,
    /// Returns this code of Milvus to the caller.
    Fail(i32),
    /// Repeats the call on the same connection.
    Repeat,
    /// Also repeats it there, and counts towards [`MISSED_DEADLINES_MAX`].
    RepeatAfterDeadline,
    /// Looks up the coordinator again, and repeats the call there.
    Reconnect,
}

/// Milvus' "service unimplemented".
const UNIMPLEMENTED: i32 = 10;

pub fn reaction_to(outcome: CallOutcome<'_>) -> Reaction {
    match outcome {
        CallOutcome::Reply(None) => Reaction::Succeed,
        CallOutcome::Reply(Some(status)) if status.code == 0 && status.error_code == 0 => Reaction::Succeed,
        CallOutcome::Reply(Some(status)) if status.retriable => Reaction::Repeat,
        CallOutcome::Reply(Some(status)) => Reaction::Fail(status.code),
        // Go calls a broken connection UNAVAILABLE, whereas tonic has several codes for it.
        CallOutcome::GrpcError(status) if status.source().is_some() => Reaction::Reconnect,
        CallOutcome::GrpcError(status) => match status.code() {
            Code::Cancelled | Code::DeadlineExceeded => Reaction::RepeatAfterDeadline,
            Code::Unimplemented => Reaction::Fail(UNIMPLEMENTED),
            _ => Reaction::Reconnect,
        },
    }
}
