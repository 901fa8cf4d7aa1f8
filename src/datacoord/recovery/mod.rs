//! Recovery info: which segments and WAL positions make up a collection. Query nodes need it to load a collection, and
//! streaming nodes to open a WAL.
//!
//! - `selection`: chooses between compaction outputs and their inputs; `deletes`: the deletes that the inputs lack;
//! - this file: builds the responses.

mod calls;
mod deletes;
mod selection;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::io;

pub use deletes::SuccessorDeletes;
use roost_state_machine::pb::common::{SegmentLevel, SegmentState};
use roost_state_machine::pb::msg::MsgPosition;
use roost_state_machine::pb::{data, store};
use roost_state_machine::state::View;
use roost_state_machine::state::data::segment::is_seekable;
use selection::SegmentLists;

/// Dropped segments are listed for this long (Milvus: dataCoord.gc.dropTolerance), and beyond that for as long as WAL
/// readers may still encounter their rows.
const DROP_TOLERANCE_MS: u64 = 3 * 60 * 60 * 1000;

/// What query nodes need to load all rows of a collection.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RecoveryInfo {
    pub channels: Vec<data::VchannelInfo>,
    /// The segments to load from object storage, without their binlog lists.
    pub segments: Vec<data::SegmentOutline>,
    /// The uncompressed size of each of `segments`.
    pub memory_bytes: Vec<u64>,
}

/// Returns the recovery information of these partitions, or of all if the list is empty. It is empty for a missing
/// collection.
pub fn recovery_info(view: &View<'_>, collection_id: i64, partitions: &[i64]) -> io::Result<RecoveryInfo> {
    recovery_info_since(view, collection_id, partitions, view.clock_ms()?)
}

/// Like [`recovery_info`], but counts the drop tolerance back from `since_ms` on the replicated clock.
pub fn recovery_info_since(
    view: &View<'_>,
    collection_id: i64,
    partitions: &[i64],
    since_ms: u64,
) -> io::Result<RecoveryInfo> {
    let Some(collection) = view.collection_by_id(collection_id)? else { return Ok(RecoveryInfo::default()) };
    let coverage = view.tasks().coverage(collection_id)?;
    let by_channel = collection.vchannels.iter().map(|vchannel| view.segments().summaries(vchannel));
    let by_channel = by_channel.collect::<io::Result<Vec<_>>>()?;
    let mut info =
        RecoveryInfo { segments: Vec::with_capacity(by_channel.iter().map(Vec::len).sum()), ..RecoveryInfo::default() };
    for (vchannel, segments) in collection.vchannels.iter().zip(by_channel) {
        let seek = seek_position(view, vchannel)?;
        let lists = SegmentLists::select(&segments, partitions, |row| coverage.is_handed_off(row))?;
        let starts = lists.l0.iter().filter_map(|row| row.start_position.clone());
        let delete_checkpoint = starts.min_by_key(|position| position.timestamp).or_else(|| seek.clone());
        let seek_ts = seek.as_ref().map_or(0, |position| position.timestamp);
        info.channels.push(data::VchannelInfo {
            collection_id,
            channel_name: vchannel.clone(),
            seek_position: seek,
            unflushed_segment_ids: ids(&lists.growing),
            flushed_segment_ids: ids(&lists.flushed),
            dropped_segment_ids: recently_dropped(&lists.dropped, since_ms, seek_ts),
            level_zero_segment_ids: ids(&lists.l0),
            delete_checkpoint,
            partition_stats_versions: stats_versions(view, vchannel, partitions)?,
            ..data::VchannelInfo::default()
        });
        for row in lists.flushed.into_iter().filter(|row| row.rows > 0) {
            info.segments.push(to_outline(row, vchannel));
            info.memory_bytes.push(row.memory_bytes);
        }
    }
    Ok(info)
}

/// Returns the ids of those among a vchannel's `segments` that queries read from files. Some may be dropped.
pub(crate) fn searched_ids(
    view: &View<'_>,
    collection_id: i64,
    segments: &[store::Segment],
) -> io::Result<BTreeSet<i64>> {
    let coverage = view.tasks().coverage(collection_id)?;
    let lists = SegmentLists::select(segments, &[], |row| coverage.is_handed_off(row))?;
    Ok(lists.flushed.iter().map(|row| row.id).collect())
}

/// Returns the statistics version of each clustered partition. Delegators use these statistics to prune segments.
fn stats_versions(view: &View<'_>, vchannel: &str, partitions: &[i64]) -> io::Result<BTreeMap<i64, i64>> {
    let all = view.tasks().partition_stats(vchannel)?.into_iter();
    let selected = all.filter(|(partition_id, _)| partitions.is_empty() || partitions.contains(partition_id));
    Ok(selected.map(|(partition_id, stats)| (partition_id, stats.version)).collect())
}

/// Returns what a streaming node needs to recover a vchannel, or `None` if the vchannel has no WAL position yet.
fn channel_recovery(
    view: &View<'_>,
    collection: &store::Collection,
    vchannel: &str,
) -> io::Result<Option<data::GetChannelRecoveryInfoResponse>> {
    let segments = view.segments().summaries(vchannel)?;
    let Some(seek) = seek_position(view, vchannel)? else { return Ok(None) };
    let now_ms = view.clock_ms()?;
    let seek_ts = seek.timestamp;
    let mut info = data::VchannelInfo {
        collection_id: collection.id,
        channel_name: vchannel.to_owned(),
        seek_position: Some(seek),
        ..data::VchannelInfo::default()
    };
    let mut non_streaming = Vec::new();
    let mut dropped = Vec::new();
    for row in segments.iter().filter(|row| !row.importing) {
        let has_position = row.start_position.is_some() || row.dml_position.is_some();
        match (row.state(), row.level()) {
            (SegmentState::Dropped, _) if has_position => dropped.push(row),
            (SegmentState::Dropped, _) => {}
            (_, SegmentLevel::L0) => info.level_zero_segment_ids.push(row.id),
            (SegmentState::Flushed | SegmentState::Flushing, _) if has_position => {
                info.flushed_segment_ids.push(row.id)
            }
            (SegmentState::Flushed | SegmentState::Flushing, _) => {}
            // This includes segments with no position or files yet, because the node resumes writing them.
            _ => {
                info.unflushed_segment_ids.push(row.id);
                if !row.created_by_streaming {
                    non_streaming.push(data::SegmentNotCreatedByStreaming {
                        collection_id: row.collection_id,
                        partition_id: row.partition_id,
                        segment_id: row.id,
                    });
                }
            }
        }
    }
    info.dropped_segment_ids = recently_dropped(&dropped, now_ms, seek_ts);
    Ok(Some(data::GetChannelRecoveryInfoResponse {
        status: Some(roost_state_machine::pb::common::Status::default()),
        info: Some(info),
        segments_not_created_by_streaming: non_streaming,
        ..data::GetChannelRecoveryInfoResponse::default()
    }))
}

/// Returns the segments that clients see, including growing and L0 segments.
pub(super) fn visible_segments(
    view: &View<'_>,
    collection_id: i64,
    partition: Option<i64>,
) -> io::Result<Vec<store::Segment>> {
    let Some(collection) = view.collection_by_id(collection_id)? else { return Ok(Vec::new()) };
    let mut visible = Vec::new();
    for vchannel in &collection.vchannels {
        let segments = view.segments().by_channel(vchannel)?;
        let lists = SegmentLists::select(&segments, partition.as_slice(), |_| Ok(true))?;
        visible.extend(lists.flushed.into_iter().chain(lists.l0).cloned());
        let is_selected = |row: &store::Segment| partition.is_none_or(|partition| row.partition_id == partition);
        let is_pending = |row: &store::Segment| {
            let is_flushed = matches!(row.state(), SegmentState::Flushed | SegmentState::Flushing);
            // Clients see a segment that waits to be sorted as flushed.
            row.state() != SegmentState::Dropped
                && row.level() != SegmentLevel::L0
                && (!is_flushed || row.importing || (row.invisible && !row.created_by_compaction))
        };
        visible.extend(segments.into_iter().filter(|row| is_selected(row) && is_pending(row)));
    }
    Ok(visible)
}

/// Returns the WAL position from which the vchannel is replayed. All earlier data is in binlogs.
fn seek_position(view: &View<'_>, vchannel: &str) -> io::Result<Option<MsgPosition>> {
    if let Some(checkpoint) = view.segments().checkpoint(vchannel)? {
        return Ok(Some(checkpoint));
    }
    let segments = view.segments().by_channel(vchannel)?;
    let live = segments.iter().filter(|row| row.state() != SegmentState::Dropped);
    let positions = live.filter_map(|row| row.dml_position.as_ref().or(row.start_position.as_ref()));
    // Segments from a compaction or an undrop (recovery of a dropped collection) have no seekable WAL position.
    let positions = positions.filter(|position| is_seekable(position));
    Ok(positions.min_by_key(|position| position.timestamp).cloned())
}

fn ids(rows: &[&store::Segment]) -> Vec<i64> {
    rows.iter().map(|row| row.id).collect()
}

/// Returns the segments that were dropped within the tolerance, or whose rows a WAL reader may still encounter.
fn recently_dropped(dropped: &[&store::Segment], now_ms: u64, seek_ts: u64) -> Vec<i64> {
    let is_listed = |row: &&store::Segment| {
        let end = row.dml_position.as_ref().map_or(0, |position| position.timestamp);
        now_ms.saturating_sub(row.dropped_at_ms) < DROP_TOLERANCE_MS || end > seek_ts
    };
    dropped.iter().copied().filter(is_listed).map(|row| row.id).collect()
}

/// Returns the fields of a segment that query nodes need to load it.
fn to_outline(row: &store::Segment, vchannel: &str) -> data::SegmentOutline {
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
