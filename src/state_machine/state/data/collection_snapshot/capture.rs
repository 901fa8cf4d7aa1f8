//! Copies the metadata of a snapshot. A large one takes several Raft entries, but captures the segments as of the
//! first entry. It is copy-on-write: a segment is copied before it changes, and the leader copies the rest in batches.

use std::io;

use roost_machine::kv::{Read, Txn};

use super::rows::save;
use super::{
    BATCH_SIZE, DATA_GROUP, DEFINITIONS, EXCLUDED_GROUP, HOLDS, IN_PROGRESS, L0_GROUP, SNAPSHOT_SEGMENTS, SNAPSHOTS,
};
use crate::error::Rejection;
use crate::pb::common::{IndexState, SegmentLevel, SegmentState};
use crate::pb::msg::MsgPosition;
use crate::pb::store::{self, CollectionSnapshotState};
use crate::state::catalog::index;
use crate::state::cluster::journal;
use crate::state::data::task::TaskView;
use crate::state::engine::limits::test_scaled;
use crate::state::engine::tables::{CHECKPOINTS, COLLECTION_SEGMENTS, DATABASES, PARTITIONS, SEGMENT_FILES, SEGMENTS};
use crate::state::{ApplyError, CommandContext, View};

/// The oldest JSON stats format that query nodes can read. Older stats are rebuilt after a restore.
pub const JSON_FORMAT_MIN: i64 = 2;

/// Copies the collection's names, partitions and indexes.
pub(super) fn describe(
    txn: &mut Txn<'_>,
    row: &mut store::CollectionSnapshot,
    collection: store::Collection,
) -> io::Result<()> {
    let partitions = PARTITIONS.rows(txn, &collection.id, None, collection.partitions as usize)?;
    let indexes = index::list(txn, collection.id)?;
    row.partitions = partitions.iter().map(|partition| partition.id).collect();
    row.indexes = indexes.iter().map(|index| index.id).collect();
    row.database = DATABASES.get_or_default(txn, &collection.database_id)?.name;
    row.collection.clone_from(&collection.name);
    DEFINITIONS.put(txn, &row.id, &store::SnapshotDefinition { collection: Some(collection), partitions, indexes });
    Ok(())
}

pub(super) fn checkpoints(read: &dyn Read, collection: &store::Collection) -> Result<Vec<MsgPosition>, ApplyError> {
    let missing = || Rejection::Internal { detail: "no valid channel seek position for snapshot".to_owned() };
    let mut positions = Vec::with_capacity(collection.vchannels.len());
    for vchannel in &collection.vchannels {
        let position = CHECKPOINTS.get_or_default(read, vchannel)?.position.ok_or_else(missing)?;
        positions.push(MsgPosition { channel_name: vchannel.clone(), ..position });
    }
    Ok(positions)
}

/// Fixes the snapshot's segments as they are now, and copies the first batch.
pub(super) fn begin_copy(ctx: &mut CommandContext<'_, '_>, mut row: store::CollectionSnapshot) -> io::Result<()> {
    row.set_state(CollectionSnapshotState::Taking);
    let progress = store::SnapshotProgress { snapshot_id: row.id, after_partition: i64::MIN, ..Default::default() };
    IN_PROGRESS.put(ctx.txn, &row.collection_id, &progress);
    save(ctx, &row)?;
    copy_batch(ctx, row)
}

/// Copies the next batch of segments, and marks the snapshot as ready after the last batch.
pub(super) fn copy_batch(ctx: &mut CommandContext<'_, '_>, mut row: store::CollectionSnapshot) -> io::Result<()> {
    let collection_id = row.collection_id;
    let mut progress = IN_PROGRESS.require(ctx.txn, &collection_id)?;
    let after = (collection_id, progress.after_partition, progress.after_segment);
    let page = COLLECTION_SEGMENTS.page(ctx.txn, &collection_id, Some(&after), test_scaled(BATCH_SIZE))?;
    for ((_, partition_id, id), _) in &page {
        if !is_processed(ctx.txn, row.id, *id)? {
            let segment = SEGMENTS.require(ctx.txn, id)?;
            copy_segment(ctx.txn, &row, &segment, &mut progress)?;
        }
        progress.after_partition = *partition_id;
        progress.after_segment = *id;
    }
    if page.len() == test_scaled(BATCH_SIZE) {
        IN_PROGRESS.put(ctx.txn, &collection_id, &progress);
        return Ok(());
    }
    IN_PROGRESS.delete(ctx.txn, &collection_id);
    row.set_state(CollectionSnapshotState::Ready);
    row.size = progress.size;
    save(ctx, &row)?;
    let size = row.size.unwrap_or_default();
    let detail = format!("{} segments, {} rows", size.segments, size.rows);
    journal::event(journal::COLLECTION_SNAPSHOT, "created", &row.name)
        .collection(collection_id)
        .detail(detail)
        .write(ctx)
}

/// The copy-on-write hook. Must be called before a segment or its file list is written. `old` is `None` if it is new.
pub(crate) fn before_segment_write(
    txn: &mut Txn<'_>,
    old: Option<&store::Segment>,
    new: &store::Segment,
) -> io::Result<()> {
    let Some(mut progress) = IN_PROGRESS.get(txn, &new.collection_id)? else { return Ok(()) };
    let id = progress.snapshot_id;
    let is_scanned = (new.partition_id, new.id) <= (progress.after_partition, progress.after_segment);
    if is_scanned || is_processed(txn, id, new.id)? {
        return Ok(());
    }
    let row = SNAPSHOTS.require(txn, &id)?;
    match old {
        Some(old) if copy_segment(txn, &row, old, &mut progress)? => {
            IN_PROGRESS.put(txn, &new.collection_id, &progress)
        }
        _ => SNAPSHOT_SEGMENTS.put(txn, &(id, EXCLUDED_GROUP, new.id), &store::SnapshotSegment::default()),
    }
    Ok(())
}

fn is_processed(read: &dyn Read, snapshot_id: i64, segment_id: i64) -> io::Result<bool> {
    Ok(HOLDS.get(read, &(segment_id, snapshot_id))?.is_some()
        || SNAPSHOT_SEGMENTS.get(read, &(snapshot_id, EXCLUDED_GROUP, segment_id))?.is_some())
}

/// Copies the segment's records if it belongs to the snapshot, and returns whether it does.
fn copy_segment(
    txn: &mut Txn<'_>,
    row: &store::CollectionSnapshot,
    segment: &store::Segment,
    progress: &mut store::SnapshotProgress,
) -> io::Result<bool> {
    if !includes(row, segment) {
        return Ok(false);
    }
    let files = SEGMENT_FILES.get_or_default(txn, &segment.id)?;
    let Some(member) = to_member(txn, segment.clone(), files, &row.indexes)? else { return Ok(false) };
    add_member(txn, row, &member, progress.size.get_or_insert_default());
    Ok(true)
}

/// Adds the segment's finished builds of these indexes. Returns `None` if it has nothing to copy.
pub(super) fn to_member(
    read: &dyn Read,
    segment: store::Segment,
    files: store::SegmentFiles,
    index_ids: &[i64],
) -> io::Result<Option<store::SnapshotSegment>> {
    let files = with_relative_paths(&segment, files);
    // A data node fails the whole copy task if one segment has no binlogs.
    let has_no_logs = files.binlogs.iter().chain(&files.deltalogs).all(|group| group.binlogs.is_empty());
    let is_in_manifest = segment.has_manifest() && segment.rows > 0;
    if has_no_logs && !(is_in_manifest && View::new(read).rules()?.supports_storage_v3()) {
        return Ok(None);
    }
    let mut indexes = TaskView::new(read).indexes(segment.id)?;
    indexes.retain(|index| index.state() == IndexState::Finished && !index.files.is_empty());
    indexes.retain(|index| index_ids.binary_search(&index.index_id).is_ok());
    Ok(Some(store::SnapshotSegment { segment: Some(segment), files: Some(files), indexes, ..Default::default() }))
}

/// Writes a segment of a snapshot with its holds, and adds it to `size`.
pub(super) fn add_member(
    txn: &mut Txn<'_>,
    row: &store::CollectionSnapshot,
    member: &store::SnapshotSegment,
    size: &mut store::SnapshotSize,
) {
    let Some(segment) = &member.segment else { return };
    let group = if segment.level() == SegmentLevel::L0 { L0_GROUP } else { DATA_GROUP };
    let rows = if group == DATA_GROUP { u64::try_from(segment.rows).unwrap_or(0) } else { 0 };
    let bytes = member.indexes.iter().map(|index| index.disk_bytes).fold(segment.disk_bytes, u64::saturating_add);
    size.segments += 1;
    size.rows = size.rows.saturating_add(rows);
    size.bytes = size.bytes.saturating_add(bytes);
    if row.bundle.is_none() {
        for id in member.held_ids() {
            HOLDS.put(txn, &(id, row.id), &store::Present {});
        }
    }
    SNAPSHOT_SEGMENTS.put(txn, &(row.id, group, segment.id), member);
}

/// A segment must start before the cut in its vchannel, and then it also ends there.
fn includes(row: &store::CollectionSnapshot, segment: &store::Segment) -> bool {
    let is_hidden = segment.importing || (segment.invisible && segment.created_by_compaction);
    // The segments of a dropped partition may still be live for a moment.
    let has_partition = segment.partition_id < 0 || row.partitions.binary_search(&segment.partition_id).is_ok();
    let begin_ts = segment.begin_ts();
    let precedes =
        |checkpoint: &MsgPosition| checkpoint.channel_name == segment.vchannel && begin_ts < checkpoint.timestamp;
    segment.state() != SegmentState::Dropped && !is_hidden && has_partition && row.positions.iter().any(precedes)
}

/// Makes the paths of stats files relative to their field's prefix, so that they are also valid for a copy.
fn with_relative_paths(segment: &store::Segment, mut files: store::SegmentFiles) -> store::SegmentFiles {
    files.json_stats.retain(|_, json| json.json_key_stats_data_format >= JSON_FORMAT_MIN);
    let texts = files.text_stats.iter_mut().map(|(field_id, text)| (field_id, &mut text.files));
    let json = files.json_stats.iter_mut().map(|(field_id, json)| (field_id, &mut json.files));
    for (field_id, names) in texts.chain(json) {
        let prefix = format!("/{}/{}/{field_id}/", segment.partition_id, segment.id);
        for name in names {
            if let Some((_, relative)) = name.split_once(&prefix) {
                *name = relative.to_owned();
            }
        }
    }
    files
}
