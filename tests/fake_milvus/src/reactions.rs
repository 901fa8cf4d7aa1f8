//! How Milvus processes react when a call to their coordinator fails. The simulated nodes follow these rules, and the
//! cluster tests check Roost's errors against them. There are two layers: the gRPC client of every process, and a
//! streaming node's flusher above it. Sources: `grpcclient`, `flusherimpl`, `syncmgr` and `writebuffer` in Milvus
//! 2.6.22.

use std::error::Error;

use roost_state_machine::pb::common;
use tonic::{Code, Status};

/// Milvus reconnects when more calls than this have missed their deadlines in a row (`grpc.client.maxCancelError`).
pub const MISSED_DEADLINES_MAX: u32 = 32;
/// Milvus' `grpc.client.maxMaxAttempts`.
pub const ATTEMPTS_MAX: u32 = 10;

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
    /// Returns this Milvus error code to the caller.
    Fail(i32),
    /// Retries on the same connection.
    Retry,
    /// Retries on the same connection, and counts towards [`MISSED_DEADLINES_MAX`].
    RetryAfterDeadline,
    /// Looks up the coordinator again, and retries there.
    Reconnect,
}

/// Milvus error codes.
const UNIMPLEMENTED: i32 = 10;
const COLLECTION_NOT_FOUND: i32 = 100;
const CHANNEL_NOT_FOUND: i32 = 500;
const CHANNEL_NOT_AVAILABLE: i32 = 503;
const SEGMENT_NOT_FOUND: i32 = 600;

pub fn reaction_to(outcome: CallOutcome<'_>) -> Reaction {
    match outcome {
        CallOutcome::Reply(None) => Reaction::Succeed,
        CallOutcome::Reply(Some(status)) if status.code == 0 && status.error_code == 0 => Reaction::Succeed,
        CallOutcome::Reply(Some(status)) if status.retriable => Reaction::Retry,
        CallOutcome::Reply(Some(status)) => Reaction::Fail(status.code),
        // Go reports a broken connection as UNAVAILABLE, whereas tonic has several codes for it.
        CallOutcome::GrpcError(status) if status.source().is_some() => Reaction::Reconnect,
        CallOutcome::GrpcError(status) => match status.code() {
            Code::Cancelled | Code::DeadlineExceeded => Reaction::RetryAfterDeadline,
            Code::Unimplemented => Reaction::Fail(UNIMPLEMENTED),
            _ => Reaction::Reconnect,
        },
    }
}

/// The number of failed attempts after which a flusher stops retrying, unless it retries the call forever.
pub const FAILURES_MAX: u32 = 10;

/// The calls that block a streaming node's flusher. Nothing more is flushed from that WAL until they return.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlusherCall {
    GetChannelRecoveryInfo,
    GetSegmentInfo,
    SaveBinlogPaths,
    AllocSegment,
    /// Only Milvus 3.0 makes this call.
    HandleCommitVchannel,
    DropVirtualChannel,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlusherReaction {
    Proceed,
    /// Abandons the vchannel, or treats the rows as saved.
    Skip,
    /// Retries, and skips after [`FAILURES_MAX`] failures.
    RepeatThenSkip,
    /// Retries, and crashes after [`FAILURES_MAX`] failures.
    RepeatThenPanic,
    RepeatForEver,
}

impl FlusherCall {
    pub const ALL: [Self; 6] = [
        Self::GetChannelRecoveryInfo,
        Self::GetSegmentInfo,
        Self::SaveBinlogPaths,
        Self::AllocSegment,
        Self::HandleCommitVchannel,
        Self::DropVirtualChannel,
    ];

    pub fn reaction_to(self, status: Option<&common::Status>) -> FlusherReaction {
        let code = match reaction_to(CallOutcome::Reply(status)) {
            Reaction::Succeed => return FlusherReaction::Proceed,
            Reaction::Fail(code) => code,
            // Real nodes count retriable errors too, but only once the client's own retries end, which takes minutes.
            _ => return FlusherReaction::RepeatForEver,
        };
        match (self, code) {
            (Self::GetChannelRecoveryInfo, CHANNEL_NOT_AVAILABLE) => FlusherReaction::Skip,
            (Self::GetChannelRecoveryInfo, COLLECTION_NOT_FOUND) => FlusherReaction::RepeatThenSkip,
            (Self::SaveBinlogPaths, CHANNEL_NOT_FOUND | SEGMENT_NOT_FOUND) => FlusherReaction::Skip,
            (Self::SaveBinlogPaths | Self::DropVirtualChannel, _) => FlusherReaction::RepeatThenPanic,
            _ => FlusherReaction::RepeatForEver,
        }
    }
}
