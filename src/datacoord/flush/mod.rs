//! Flushes save everything that was written before a moment to files. Streaming nodes flush when they read a message
//! for it in a log. Either the coordinator or a proxy writes that message; the coordinator reports the progress.
//!
//! - this file: checks what has been flushed; `collection`: flushes that a proxy has begun; `everything`: flushes of
//!   all logs at once;
//! - `client`: flushes for clients without a proxy.

mod client;
mod collection;
mod everything;

use std::collections::BTreeMap;
use std::io;

use roost_core::pb::common::{SegmentLevel, SegmentState};
use roost_core::pb::msg::MsgPosition;
use roost_core::pb::store;
use roost_core::state::{View, physical_ms};

/// Whether these segments, and everything else that was written to the collection before the timestamp, are in files.
/// The vchannels are checked too, because some segments may not be known here yet.
fn is_flushed(
    view: &View<'_>,
    collection: Option<&store::Collection>,
    segments: &[i64],
    flush_ts: u64,
) -> io::Result<bool> {
    for id in segments {
        let state = view.segments().get(*id)?.map(|row| row.state());
        if !matches!(state, None | Some(SegmentState::Flushed | SegmentState::Dropped)) {
            return Ok(false);
        }
    }
    for vchannel in collection.into_iter().flat_map(|row| &row.vchannels) {
        let saved = view.segments().checkpoint(vchannel)?;
        if saved.is_none_or(|position| position.timestamp < flush_ts) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The state of a collection when it is flushed.
struct FlushStatus {
    /// Flushed segments that contain rows.
    flushed: Vec<i64>,
    /// The checkpoint of each vchannel.
    checkpoints: BTreeMap<String, MsgPosition>,
}

fn standing(view: &View<'_>, collection: &store::Collection) -> io::Result<FlushStatus> {
    let mut standing = FlushStatus { flushed: Vec::new(), checkpoints: BTreeMap::new() };
    for vchannel in &collection.vchannels {
        let flushed = view.segments().of_channel_in(vchannel, SegmentState::Flushed)?;
        let with_rows = flushed.into_iter().filter(|row| row.level() != SegmentLevel::L0);
        standing.flushed.extend(with_rows.map(|row| row.id));
        if let Some(position) = view.segments().checkpoint(vchannel)? {
            standing.checkpoints.insert(vchannel.clone(), position);
        }
    }
    Ok(standing)
}

/// Returns the seconds of a hybrid timestamp.
fn seconds(ts: u64) -> i64 {
    i64::try_from(physical_ms(ts) / 1000).unwrap_or(i64::MAX)
}
