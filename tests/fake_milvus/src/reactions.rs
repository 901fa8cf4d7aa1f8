//! What Milvus' processes do when a call to their coordinator fails. The simulated nodes follow this table, and the
//! cluster tests hold Roost to it. It has two levels: the client that all processes share, and a streaming node's
//! flusher above it. The sources are `grpcclient`, `flusherimpl`, `syncmgr` and `writebuffer` of Milvus 2.6.22.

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

/// Milvus' codes.
const UNIMPLEMENTED: i32 = 10;
const COLLECTION_NOT_FOUND: i32 = 100;
const CHANNEL_NOT_FOUND: i32 = 500;
const CHANNEL_NOT_AVAILABLE: i32 = 503;
const SEGMENT_NOT_FOUND: i32 = 600;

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

/// How many refusals of one call a flusher takes, where it does not repeat it for ever.
pub const REFUSALS_MAX: u32 = 10;

/// The calls for which a streaming node's flusher waits. Meanwhile it saves nothing more of that WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlusherCall {
    GetChannelRecoveryInfo,
    GetSegmentInfo,
    SaveBinlogPaths,
    AllocSegment,
    /// Only Milvus 3.0 makes it.
    HandleCommitVchannel,
    DropVirtualChannel,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlusherReaction {
    Proceed,
    /// Gives up the vchannel, or counts the rows as saved.
    Skip,
    /// Does that after [`REFUSALS_MAX`] refusals.
    RepeatThenSkip,
    /// Ends the process after [`REFUSALS_MAX`] refusals.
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
            // Real nodes count these too, but only after all attempts of the client, which adds up to minutes.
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
