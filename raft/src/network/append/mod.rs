//! The AppendEntries protocol. Requests are sent as frames on a dedicated connection, and each gets one reply, in
//! order. A request is a header record followed by the entries in their stored form, all length-prefixed. A reply is
//! one record. On each side a single task handles both directions, because passing an entry between tasks costs more
//! than processing its bytes.

mod client;
mod service;

use std::io;

use bytes::Bytes;
use openraft::raft::{AppendEntriesRequest, StreamAppendResult};

use super::frames::FramedIo;
use crate::codec;
use crate::record::StableFormat;
use crate::types::{TypeConfig, Vote};

pub use client::{AppendConnection, AppendStream, ConnectFuture};
pub use service::AppendService;
pub(crate) use service::append_service;

type Request = AppendEntriesRequest<TypeConfig>;
/// A peer's reply: Raft's result, or the reason why there is none.
type AppendReply = Result<StreamAppendResult<TypeConfig>, String>;

/// Queues a request as one frame.
pub fn put_request(frames: &mut FramedIo, request: &Request) -> io::Result<()> {
    frames.put(|out| {
        let header = (request.vote.to_record(), request.prev_log_id.to_record(), request.leader_commit.to_record());
        codec::length_prefixed(out, |out| codec::encode_into(&header, out))?;
        request
            .entries
            .iter()
            .try_for_each(|entry| codec::length_prefixed(out, |out| codec::encode_entry_into(entry, out)))
    })
}

pub fn decode_request(frame: Bytes) -> io::Result<Request> {
    let mut parts = codec::decode_batch(frame)?.into_iter();
    let header = parts.next().ok_or_else(|| codec::corrupt("an append without a record"))?;
    let (vote, prev_log_id, leader_commit) = codec::decode(&header)?;
    let vote = Vote::from_record(vote)?;
    let prev_log_id = StableFormat::from_record(prev_log_id)?;
    let leader_commit = StableFormat::from_record(leader_commit)?;
    let entries = parts.map(codec::decode_entry).collect::<io::Result<_>>()?;
    Ok(Request { vote, prev_log_id, entries, leader_commit })
}

#[cfg(test)]
mod tests;
