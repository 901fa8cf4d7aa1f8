//! Recovery information: which segments and log positions make up a collection. Query nodes read it to load a
//! collection, and streaming nodes to open a log.
//!
//! - `view`: chooses between compacted segments and their inputs; `later`: deletes that the inputs lack;
//! - this file: builds the answers.

mod calls;
mod later;
#[cfg(test)]
mod tests;
mod view;

use std::collections::BTreeMap;
use std::io;

pub use later::later_deletes;
use roost_core::pb::common::{SegmentLevel, SegmentState};
use roost_core::pb::msg::MsgPosition;
use roost_core::pb::{data, store};
use roost_core::state::View;
use roost_core::state::segment::is_seekable;

use view::Lists;

/// Dropped segments are listed for this long, and as long as readers of the log may still meet their rows (Milvus:
/// dataCoord.gc.dropTolerance).
const DROPPED_TOLD_MS: u64 = 3 * 60 * 60 * 1000;

/// What query nodes need to load all rows of a collection.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Recovery {
    pub channels: Vec<data::VchannelInfo>,
    /// Segments that are read from files, without the names of these files.
    pub segments: Vec<data::SegmentOutline>,
}

/// Returns the recovery information of these partitions, or of all if the list is empty. It is empty for a missing
/// collection.
pub fn recovery(view: &View<'_>, collection_id: i64, partitions: &[i64]) -> io::Result<Recovery> {
    let Some(collection) = view.collection_by_id(collection_id)? else { return Ok(Recovery::default()) };
    let (now_ms, covered) = (view.clock_ms()?, view.tasks().covered(collection_id)?);
    let all = collection.vchannels.iter().map(|vchannel| view.segments().outlines(vchannel));
    let all = all.collect::<io::Result<Vec<_>>>()?;
    let mut found = Recovery { channels: Vec::new(), segments: Vec::with_capacity(all.iter().map(Vec::len).sum()) };
    for (vchannel, segments) in collection.vchannels.iter().zip(all) {
        let seek = seek_position(view, vchannel)?;
        let lists = Lists::of(&segments, partitions, |row| covered.has(row))?;
        let begins = lists.deletes.iter().filter_map(|row| row.start_position.clone());
        let delete_checkpoint = begins.min_by_key(|position| position.timestamp).or_else(|| seek.clone());
        let seek_ts = seek.as_ref().map_or(0, |position| position.timestamp);
        found.channels.push(data::VchannelInfo {
            collection_id,
            channel_name: vchannel.clone(),
            seek_position: seek,
            unflushed_segment_ids: ids(&lists.growing),
            flushed_segment_ids: ids(&lists.flushed),
            dropped_segment_ids: still_listed(&lists.dropped, now_ms, seek_ts),
            level_zero_segment_ids: ids(&lists.deletes),
            delete_checkpoint,
            partition_stats_versions: stats_versions(view, vchannel, partitions)?,
            ..data::VchannelInfo::default()
        });
        found.segments.extend(lists.flushed.into_iter().filter(|row| row.rows > 0).map(|row| outline(row, vchannel)));
    }
    Ok(found)
}

/// Returns the version of the statistics of each clustered partition, by which a delegator skips segments.
fn stats_versions(view: &View<'_>, vchannel: &str, partitions: &[i64]) -> io::Result<BTreeMap<i64, i64>> {
    let all = view.tasks().partition_stats(vchannel)?.into_iter();
    let asked = all.filter(|(partition_id, _)| partitions.is_empty() || partitions.contains(partition_id));
    Ok(asked.map(|(partition_id, stats)| (partition_id, stats.version)).collect())
}

/// Returns what a streaming node needs to open the log of a vchannel, or `None` if the collection has no position in it
/// yet.
fn channel_recovery(
    view: &View<'_>,
    collection: &store::Collection,
    vchannel: &str,
) -> io::Result<Option<data::GetChannelRecoveryInfoResponse>> {
    let segments = view.segments().outlines(vchannel)?;
    let Some(seek) = seek_position(view, vchannel)? else { return Ok(None) };
    let (now_ms, seek_ts) = (view.clock_ms()?, seek.timestamp);
    let mut info = data::VchannelInfo {
        collection_id: collection.id,
        channel_name: vchannel.to_owned(),
        seek_position: Some(seek),
        ..data::VchannelInfo::default()
    };
    let mut foreign = Vec::new();
    let mut dropped = Vec::new();
    for row in segments.iter().filter(|row| !row.importing) {
        let has_place = row.start_position.is_some() || row.dml_position.is_some();
        match (row.state(), row.level()) {
            (SegmentState::Dropped, _) if has_place => dropped.push(row),
            (SegmentState::Dropped, _) => {}
            (_, SegmentLevel::L0) => info.level_zero_segment_ids.push(row.id),
            (SegmentState::Flushed | SegmentState::Flushing, _) if has_place => info.flushed_segment_ids.push(row.id),
            (SegmentState::Flushed | SegmentState::Flushing, _) => {}
            // This includes segments without position and files, because the node continues them.
            _ => {
                info.unflushed_segment_ids.push(row.id);
                if !row.created_by_streaming {
                    foreign.push(data::SegmentNotCreatedByStreaming {
                        collection_id: row.collection_id,
                        partition_id: row.partition_id,
                        segment_id: row.id,
                    });
                }
            }
        }
    }
    info.dropped_segment_ids = still_listed(&dropped, now_ms, seek_ts);
    Ok(Some(data::GetChannelRecoveryInfoResponse {
        status: Some(roost_core::pb::common::Status::default()),
        info: Some(info),
        segments_not_created_by_streaming: foreign,
        ..data::GetChannelRecoveryInfoResponse::default()
    }))
}

/// Returns the segments that clients see, including growing ones and those with deletes.
pub(super) fn current(view: &View<'_>, collection_id: i64, partition: Option<i64>) -> io::Result<Vec<store::Segment>> {
    let Some(collection) = view.collection_by_id(collection_id)? else { return Ok(Vec::new()) };
    let mut found = Vec::new();
    for vchannel in &collection.vchannels {
        let segments = view.segments().of_channel(vchannel)?;
        let lists = Lists::of(&segments, partition.as_slice(), |_| Ok(true))?;
        found.extend(lists.flushed.into_iter().chain(lists.deletes).cloned());
        let is_meant = |row: &store::Segment| partition.is_none_or(|partition| row.partition_id == partition);
        let is_added = |row: &store::Segment| {
            let is_sealed = matches!(row.state(), SegmentState::Flushed | SegmentState::Flushing);
            // Clients see a segment that waits to be sorted as flushed.
            row.state() != SegmentState::Dropped
                && row.level() != SegmentLevel::L0
                && (!is_sealed || row.importing || (row.invisible && !row.created_by_compaction))
        };
        found.extend(segments.into_iter().filter(|row| is_meant(row) && is_added(row)));
    }
    Ok(found)
}

/// Returns the position from which the vchannel's log is read. Everything before it is in files.
fn seek_position(view: &View<'_>, vchannel: &str) -> io::Result<Option<MsgPosition>> {
    if let Some(checkpoint) = view.segments().checkpoint(vchannel)? {
        return Ok(Some(checkpoint));
    }
    let segments = view.segments().of_channel(vchannel)?;
    let live = segments.iter().filter(|row| row.state() != SegmentState::Dropped);
    let places = live.filter_map(|row| row.dml_position.as_ref().or(row.start_position.as_ref()));
    // Segments that were compacted, or that returned after a drop, have times but no place in this log.
    let places = places.filter(|position| is_seekable(position));
    Ok(places.min_by_key(|position| position.timestamp).cloned())
}

fn ids(rows: &[&store::Segment]) -> Vec<i64> {
    rows.iter().map(|row| row.id).collect()
}

/// Returns the dropped segments whose rows a reader of the log may still meet.
fn still_listed(dropped: &[&store::Segment], now_ms: u64, seek_ts: u64) -> Vec<i64> {
    let is_listed = |row: &&store::Segment| {
        let end = row.dml_position.as_ref().map_or(0, |position| position.timestamp);
        now_ms.saturating_sub(row.dropped_at_ms) < DROPPED_TOLD_MS || end > seek_ts
    };
    dropped.iter().copied().filter(is_listed).map(|row| row.id).collect()
}

/// Returns the fields of a segment that query nodes need to load it.
fn outline(row: &store::Segment, vchannel: &str) -> data::SegmentOutline {
    data::SegmentOutline {
        id: row.id,
        collection_id: row.collection_id,
        partition_id: row.partition_id,
        insert_channel: vchannel.to_owned(),
        num_of_rows: row.rows,
        level: row.level,
        is_sorted: row.sorted,
        manifest_path: row.manifest_path.clone(),
    }
}
