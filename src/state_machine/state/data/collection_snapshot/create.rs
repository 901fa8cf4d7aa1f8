//! Creates a collection snapshot. A large snapshot takes several Raft entries, but captures the segments as of the
//! first entry. It is copy-on-write: a segment is copied before it changes, and the leader copies the rest in batches.

use std::io;

use roost_machine::kv::{Read, Txn};
use roost_machine::system::apply_version;
use serde::{Deserialize, Serialize};

use super::{
    BATCH_SIZE, BUNDLES_SINCE, DATA_GROUP, DEFINITIONS, EXCLUDED_GROUP, HOLDS, IN_PROGRESS, L0_GROUP, NAMES,
    SNAPSHOT_SEGMENTS, SNAPSHOTS, SnapshotReply, SnapshotResult, SnapshotView, save,
};
use crate::error::Rejection;
use crate::pb::common::{IndexState, SegmentLevel, SegmentState};
use crate::pb::messages::MessageType;
use crate::pb::msg::MsgPosition;
use crate::pb::store::{self, CollectionSnapshotState};
use crate::state::catalog::{collection, index};
use crate::state::cluster::worker::{Feature, use_feature};
use crate::state::cluster::{id, journal};
use crate::state::data::segment::SegmentView;
use crate::state::data::task::TaskView;
use crate::state::engine::context::{ApplyError, CommandContext};
use crate::state::engine::limits::{MAX_NAME_BYTES, MAX_PROPERTY_BYTES, MAX_SCANNED_BROADCASTS, test_scaled};
use crate::state::engine::tables::{
    BROADCASTS, CHECKPOINTS, COLLECTION_SEGMENTS, DATABASES, PARTITIONS, SEGMENT_FILES, SEGMENTS, SUBJECT_BROADCASTS,
    TRUNCATIONS,
};

/// Maximum number of snapshots per collection. Dropping a collection processes all of them in one Raft entry.
pub(super) const MAX_SNAPSHOTS: usize = 1024;
/// The oldest JSON stats format that query nodes can read. Older stats are rebuilt after a restore.
pub const JSON_FORMAT_MIN: i64 = 2;

/// Creates a snapshot. Not idempotent: an existing name is rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateSnapshot {
    pub collection_id: i64,
    pub name: String,
    pub description: String,
    /// How long the snapshot's segments are protected from compaction.
    pub protection_ms: u64,
}

impl CreateSnapshot {
    /// Takes what precedes the checkpoints, without a flush.
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> SnapshotResult {
        let collection = self.check(ctx)?;
        if IN_PROGRESS.get(ctx.txn, &collection.id)?.is_some() {
            return Err(busy(collection.id, "another snapshot of it is being taken"));
        }
        check_not_changing(ctx.txn, &collection, ctx.apply_version)?;
        let mut row = self.new_row(ctx, &collection)?;
        let id = row.id;
        describe(ctx.txn, &mut row, collection)?;
        begin_copy(ctx, row)?;
        Ok(SnapshotReply::Created { id })
    }

    /// Returns the collection.
    pub(super) fn check(&self, ctx: &mut CommandContext<'_, '_>) -> Result<store::Collection, ApplyError> {
        use_feature(ctx, Feature::Snapshots)?;
        self.validate(ctx.txn, ctx.apply_version)?;
        collection::find_by_id(ctx.txn, self.collection_id)
    }

    pub(super) fn new_row(
        &self,
        ctx: &mut CommandContext<'_, '_>,
        collection: &store::Collection,
    ) -> Result<store::CollectionSnapshot, ApplyError> {
        Ok(store::CollectionSnapshot {
            id: id::alloc(ctx, 1)?,
            collection_id: collection.id,
            name: self.name.clone(),
            description: self.description.clone(),
            created_ms: ctx.now_ms,
            protected_until_ms: if self.protection_ms == 0 { 0 } else { ctx.now_ms.saturating_add(self.protection_ms) },
            positions: checkpoints(ctx.txn, collection)?,
            ..store::CollectionSnapshot::default()
        })
    }

    fn validate(&self, read: &dyn Read, apply_version: u32) -> Result<(), ApplyError> {
        let CreateSnapshot { collection_id, name, description, .. } = self;
        if name.is_empty() || name.len() > MAX_NAME_BYTES {
            return Err(Rejection::invalid(format!("a snapshot name has 1 to {MAX_NAME_BYTES} bytes")).into());
        }
        if description.len() > MAX_PROPERTY_BYTES {
            let detail = format!("description of {} bytes, at most {MAX_PROPERTY_BYTES}", description.len());
            return Err(Rejection::ParameterTooLarge { detail }.into());
        }
        if NAMES.get(read, &(*collection_id, name.clone()))?.is_some() {
            let detail = format!("snapshot name {name} already exists in collection {collection_id}");
            return Err(Rejection::invalid(detail).into());
        }
        if NAMES.page(read, collection_id, None, test_scaled(MAX_SNAPSHOTS))?.len() == test_scaled(MAX_SNAPSHOTS) {
            return Err(Rejection::invalid(format!("a collection may have {MAX_SNAPSHOTS} snapshots at most")).into());
        }
        if apply_version < BUNDLES_SINCE && may_use_storage_v3(read, *collection_id)? {
            let detail = "Roost does not support snapshots with segments of Storage V3".to_owned();
            return Err(Rejection::Unimplemented { detail }.into());
        }
        Ok(())
    }
}

/// Copies the collection's names, partitions and indexes.
pub(super) fn describe(
    txn: &mut Txn<'_>,
    row: &mut store::CollectionSnapshot,
    collection: store::Collection,
) -> io::Result<()> {
    let partitions = PARTITIONS.page(txn, &collection.id, None, collection.partitions as usize)?;
    let partitions: Vec<store::Partition> = partitions.into_iter().map(|(_, partition)| partition).collect();
    let indexes = index::list(txn, collection.id)?;
    row.partitions = partitions.iter().map(|partition| partition.id).collect();
    row.indexes = indexes.iter().map(|index| index.id).collect();
    row.database = DATABASES.get_or_default(txn, &collection.database_id)?.name;
    row.collection.clone_from(&collection.name);
    DEFINITIONS.put(txn, &row.id, &store::SnapshotDefinition { collection: Some(collection), partitions, indexes });
    Ok(())
}

/// Fixes the snapshot's segments as they are now, and copies the first batch.
pub(super) fn begin_copy(ctx: &mut CommandContext<'_, '_>, mut row: store::CollectionSnapshot) -> io::Result<()> {
    row.set_state(CollectionSnapshotState::Taking);
    let progress = store::SnapshotProgress { snapshot_id: row.id, after_partition: i64::MIN, ..Default::default() };
    IN_PROGRESS.put(ctx.txn, &row.collection_id, &progress);
    save(ctx, &row)?;
    copy_batch(ctx, row)
}

/// No table lists Storage V3 segments by collection. If there are too many to scan, assume the collection has some.
fn may_use_storage_v3(read: &dyn Read, collection_id: i64) -> io::Result<bool> {
    let segments = SegmentView::new(read).v3_segments(BATCH_SIZE)?;
    Ok(segments.len() == BATCH_SIZE || segments.iter().any(|segment| segment.collection_id == collection_id))
}

/// Rejects a collection whose segments are in the middle of an operation that spans several Raft entries.
pub(super) fn check_not_changing(
    read: &dyn Read,
    collection: &store::Collection,
    apply_version: u32,
) -> Result<(), ApplyError> {
    if SnapshotView::new(read).is_restoring(collection.id)? {
        return Err(busy(collection.id, "it is being restored"));
    }
    if is_truncating(read, collection, apply_version)? {
        return Err(busy(collection.id, "it is being truncated"));
    }
    Ok(())
}

fn busy(collection_id: i64, reason: &str) -> ApplyError {
    Rejection::Unavailable { detail: format!("no snapshot of collection {collection_id} now: {reason}") }.into()
}

/// The first apply version that assumes a truncation is pending if there are too many broadcasts to scan.
const ASSUME_TRUNCATING_SINCE: u32 = 11;

pub(super) fn is_truncating(read: &dyn Read, collection: &store::Collection, apply_version: u32) -> io::Result<bool> {
    for vchannel in &collection.vchannels {
        if TRUNCATIONS.get(read, vchannel)?.is_some() {
            return Ok(true);
        }
    }
    let is_truncate = |task: store::BroadcastTask| task.message_type == i32::from(MessageType::TruncateCollection);
    let page = SUBJECT_BROADCASTS.page(read, &collection.id, None, test_scaled(MAX_SCANNED_BROADCASTS))?;
    if page.len() == test_scaled(MAX_SCANNED_BROADCASTS) && apply_version >= ASSUME_TRUNCATING_SINCE {
        return Ok(true);
    }
    for ((_, id), _) in page {
        if BROADCASTS.get(read, &id)?.is_some_and(is_truncate) {
            return Ok(true);
        }
    }
    Ok(false)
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

/// Copies the next batch of segments, and marks the snapshot as ready after the last batch.
pub(super) fn copy_batch(ctx: &mut CommandContext<'_, '_>, mut row: store::CollectionSnapshot) -> io::Result<()> {
    let collection_id = row.collection_id;
    let mut progress = IN_PROGRESS.get(ctx.txn, &collection_id)?.ok_or_else(|| IN_PROGRESS.missing(&collection_id))?;
    let after = (collection_id, progress.after_partition, progress.after_segment);
    let page = COLLECTION_SEGMENTS.page(ctx.txn, &collection_id, Some(&after), test_scaled(BATCH_SIZE))?;
    for ((_, partition_id, id), _) in &page {
        if !is_processed(ctx.txn, row.id, *id)? {
            let segment = SEGMENTS.get(ctx.txn, id)?.ok_or_else(|| SEGMENTS.missing(id))?;
            copy_segment(ctx.txn, &row, &segment, &mut progress)?;
        }
        (progress.after_partition, progress.after_segment) = (*partition_id, *id);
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
    let row = SNAPSHOTS.get(txn, &id)?.ok_or_else(|| SNAPSHOTS.missing(&id))?;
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
    let files = with_relative_paths(segment, SEGMENT_FILES.get_or_default(txn, &segment.id)?);
    // A data node fails the whole copy task if one segment has no binlogs.
    let has_no_logs = files.binlogs.iter().chain(&files.deltalogs).all(|group| group.binlogs.is_empty());
    if has_no_logs && !(segment.has_manifest() && segment.rows > 0 && apply_version(txn)? >= BUNDLES_SINCE) {
        return Ok(false);
    }
    let mut indexes = TaskView::new(txn).indexes(segment.id)?;
    indexes.retain(|index| index.state() == IndexState::Finished && !index.files.is_empty());
    indexes.retain(|index| row.indexes.binary_search(&index.index_id).is_ok());

    let copy =
        store::SnapshotSegment { segment: Some(segment.clone()), files: Some(files), indexes, ..Default::default() };
    add_member(txn, row, &copy, progress.size.get_or_insert_default());
    Ok(true)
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
        member.held_ids().for_each(|id| HOLDS.put(txn, &(id, row.id), &store::Present {}));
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
