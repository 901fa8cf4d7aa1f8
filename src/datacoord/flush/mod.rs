//! A flush persists all writes before a timestamp to the object store. Streaming nodes flush when they read a flush
//! message from the WAL. The coordinator or a proxy appends that message; the coordinator reports the progress.
//!
//! - this file: checks what has been flushed; `collection`: flushes started by a proxy; `flush_all`: flushes all WALs;
//! - `client`: flushes for clients without a proxy; `cut`: the flushes that precede drops, snapshots and backups;
//! - `task`: the leader task that flushes for drops and snapshots; `history`: flushes for restores to a moment.

mod client;
mod collection;
mod cut;
mod flush_all;
mod history;
mod task;

use std::collections::BTreeMap;
use std::io;

use roost_state_machine::pb::common::{SegmentLevel, SegmentState};
use roost_state_machine::pb::messages::{ManualFlushExtraResponse, ManualFlushMessageHeader, Message, MessageType};
use roost_state_machine::pb::msg::MsgPosition;
use roost_state_machine::pb::store;
use roost_state_machine::pb::streaming::ProduceMessageResponseResult;
use roost_state_machine::state::streaming::broadcast::message;
use roost_state_machine::state::{View, physical_ms};
use roost_streamingcoord::broadcast::time_tick;

pub use cut::{Cut, FlushError, Flusher};
pub(crate) use task::FlushTask;

/// Builds the message at which a streaming node seals the vchannel's segments and saves all its buffers.
fn manual_flush(collection_id: i64, vchannel: &str, flush_ts: u64) -> Message {
    let header = ManualFlushMessageHeader { collection_id, flush_ts, ..Default::default() };
    let mut properties: BTreeMap<String, String> =
        message::properties(MessageType::ManualFlush, &header).into_iter().collect();
    properties.extend([time_tick::barrier(flush_ts), (message::VCHANNEL.to_owned(), vchannel.to_owned())]);
    Message { payload: Vec::new(), properties }
}

/// Returns the segments that the node has sealed for a [`manual_flush`].
fn sealed_segments(result: &ProduceMessageResponseResult) -> Vec<i64> {
    let decode = |extra: &prost_types::Any| prost::Message::decode(extra.value.as_slice()).ok();
    let extra: Option<ManualFlushExtraResponse> = result.extra.as_ref().and_then(decode);
    extra.unwrap_or_default().segment_ids
}

/// Whether `segments`, and all other writes to the vchannels before `flush_ts`, are persisted. The vchannel
/// checkpoints are checked too, because some segments may not have been reported yet.
fn are_flushed(view: &View<'_>, vchannels: &[String], segments: &[i64], flush_ts: u64) -> io::Result<bool> {
    for id in segments {
        let state = view.segments().get(*id)?.map(|row| row.state());
        if !matches!(state, None | Some(SegmentState::Flushed | SegmentState::Dropped)) {
            return Ok(false);
        }
    }
    for vchannel in vchannels {
        let checkpoint = view.segments().checkpoint(vchannel)?;
        if checkpoint.is_none_or(|position| position.timestamp < flush_ts) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Whether a streaming node has each of the collection's WALs.
fn has_owners(view: &View<'_>, collection: &store::Collection) -> io::Result<bool> {
    let is_assigned = |row: store::PChannel| row.state() == store::PChannelState::Assigned;
    collection.pchannels.iter().try_fold(true, |all, name| Ok(all && view.pchannel(name)?.is_some_and(is_assigned)))
}

/// A collection's flush progress.
struct FlushStatus {
    /// Flushed segments that contain rows.
    flushed: Vec<i64>,
    /// The checkpoint of each vchannel.
    checkpoints: BTreeMap<String, MsgPosition>,
}

fn read_flush_status(view: &View<'_>, collection: &store::Collection) -> io::Result<FlushStatus> {
    let mut status = FlushStatus { flushed: Vec::new(), checkpoints: BTreeMap::new() };
    for vchannel in &collection.vchannels {
        let flushed = view.segments().by_channel_state(vchannel, SegmentState::Flushed)?;
        let with_rows = flushed.into_iter().filter(|row| row.level() != SegmentLevel::L0);
        status.flushed.extend(with_rows.map(|row| row.id));
        if let Some(position) = view.segments().checkpoint(vchannel)? {
            status.checkpoints.insert(vchannel.clone(), position);
        }
    }
    Ok(status)
}

fn unix_seconds(ts: u64) -> i64 {
    i64::try_from(physical_ms(ts) / 1000).unwrap_or(i64::MAX)
}
