//! Appends from a leader to a peer. They are sent as frames on their own connection, with one answer per request, in
//! order. A request contains a record of everything except its entries, then each entry in its stored form, all with
//! their lengths. An answer is one record. One task on either side handles both directions, because each hand-over of
//! an entry costs more than its bytes.

mod client;
mod service;

use std::io;

use bytes::Bytes;
use openraft::raft::{AppendEntriesRequest, StreamAppendResult};

use super::frames::Frames;
use crate::codec;
use crate::record::Recorded;
use crate::types::{TypeConfig, Vote};

pub use client::{AppendStream, Line, Opening};
pub use service::{AppendService, append_service};

type Request = AppendEntriesRequest<TypeConfig>;
/// A peer's answer to a request: Raft's result, or the reason why its Raft did not return one.
type Answer = Result<StreamAppendResult<TypeConfig>, String>;

/// Queues a request as one frame.
pub fn put_request(frames: &mut Frames, request: &Request) -> io::Result<()> {
    frames.put(|out| {
        let head = (request.vote.to_record(), request.prev_log_id.to_record(), request.leader_commit.to_record());
        codec::sized(out, |out| codec::encode_into(&head, out))?;
        request.entries.iter().try_for_each(|entry| codec::sized(out, |out| codec::encode_entry_into(entry, out)))
    })
}

/// Decodes the frame of a request.
pub fn request(frame: Bytes) -> io::Result<Request> {
    let mut parts = codec::decode_batch(frame)?.into_iter();
    let head = parts.next().ok_or_else(|| codec::corrupt("an append without a record"))?;
    let (vote, prev_log_id, leader_commit) = codec::decode(&head)?;
    let (vote, prev_log_id) = (Vote::from_record(vote)?, Recorded::from_record(prev_log_id)?);
    let leader_commit = Recorded::from_record(leader_commit)?;
    let entries = parts.map(codec::decode_entry).collect::<io::Result<_>>()?;
    Ok(Request { vote, prev_log_id, entries, leader_commit })
}

#[cfg(test)]
mod tests;
