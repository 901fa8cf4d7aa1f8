//! Takes a snapshot. It shows the segments as they were at its first entry, although a large one needs several: a
//! segment that is about to change is copied first, and the leader's steps copy the others.

use std::io;

use roost_raft::kv::{Read, Txn};
use serde::{Deserialize, Serialize};

use super::{
    Answer, DEFINITIONS, DELETES, HOLDS, LEFT_OUT, MEMBERS, NAMES, ROWS, SNAPSHOTS, STEP, SnapshotReply, SnapshotView,
    TAKING, save,
};
use crate::error::Rejection;
use crate::pb::common::{IndexState, SegmentLevel, SegmentState};
use crate::pb::messages::MessageType;
use crate::pb::msg::MsgPosition;
use crate::pb::store::{self, CollectionSnapshotState};
use crate::state::context::{CommandContext, Refusal};
use crate::state::limits::{MAX_LOOKED_AT_BROADCASTS, MAX_NAME_BYTES, MAX_PROPERTY_BYTES, scaled};
use crate::state::segment::SegmentView;
use crate::state::tables::{
    BROADCASTS, CHECKPOINTS, COLLECTION_SEGMENTS, DATABASES, PARTITIONS, SEGMENT_FILES, SEGMENTS, SUBJECT_BROADCASTS,
    TRUNCATIONS,
};
use crate::state::task::TaskView;
use crate::state::worker::{Feature, begin_use};
use crate::state::{collection, id, index, journal};

/// Maximum number of snapshots of one collection. Its drop handles all of them in one entry.
pub(super) const MAX_SNAPSHOTS: usize = 1024;
/// The oldest format of JSON statistics that query nodes read. A restore builds older ones anew.
const JSON_FORMAT_MIN: i64 = 2;

/// Not idempotent: a name that is taken is rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateSnapshot {
    pub collection_id: i64,
    pub name: String,
    pub description: String,
    /// Its segments are not merged for this time.
    pub protection_ms: u64,
}

impl CreateSnapshot {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Answer {
        begin_use(ctx, Feature::Snapshots)?;
        self.check(ctx.txn)?;
        let collection = collection::find_by_id(ctx.txn, self.collection_id)?;
        check_settled(ctx.txn, &collection, ctx.apply_version)?;
        let partitions = PARTITIONS.page(ctx.txn, &collection.id, None, collection.partitions as usize)?;
        let partitions: Vec<store::Partition> = partitions.into_iter().map(|(_, partition)| partition).collect();
        let indexes = index::of_collection(ctx.txn, collection.id)?;
        let row = store::CollectionSnapshot {
            id: id::take(ctx, 1)?,
            collection_id: collection.id,
            name: self.name.clone(),
            description: self.description.clone(),
            state: CollectionSnapshotState::Taking.into(),
            created_ms: ctx.now_ms,
            protected_until_ms: if self.protection_ms == 0 { 0 } else { ctx.now_ms.saturating_add(self.protection_ms) },
            positions: checkpoints(ctx.txn, &collection)?,
            partitions: partitions.iter().map(|partition| partition.id).collect(),
            indexes: indexes.iter().map(|index| index.id).collect(),
            pins: Vec::new(),
            size: None,
            database: DATABASES.get_or_default(ctx.txn, &collection.database_id)?.name,
            collection: collection.name.clone(),
        };
        let id = row.id;
        DEFINITIONS.put(ctx.txn, &id, &store::SnapshotDefinition { collection: Some(collection), partitions, indexes });
        let progress = store::SnapshotProgress { snapshot_id: id, after_partition: i64::MIN, ..Default::default() };
        TAKING.put(ctx.txn, &row.collection_id, &progress);
        save(ctx, &row)?;
        step(ctx, row)?;
        Ok(SnapshotReply::Created { id })
    }

    fn check(&self, read: &dyn Read) -> Result<(), Refusal> {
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
        if NAMES.page(read, collection_id, None, scaled(MAX_SNAPSHOTS))?.len() == scaled(MAX_SNAPSHOTS) {
            return Err(Rejection::invalid(format!("a collection may have {MAX_SNAPSHOTS} snapshots at most")).into());
        }
        if may_have_v3(read, *collection_id)? {
            let detail = "Roost does not support snapshots with segments of Storage V3".to_owned();
            return Err(Rejection::Unimplemented { detail }.into());
        }
        Ok(())
    }
}

/// These segments are not listed by collection. If there are too many to read, any collection may have one.
fn may_have_v3(read: &dyn Read, collection_id: i64) -> io::Result<bool> {
    let found = SegmentView::new(read).of_storage_v3(STEP)?;
    Ok(found.len() == STEP || found.iter().any(|segment| segment.collection_id == collection_id))
}

/// Rejects a collection whose segments are in the middle of a change that takes several entries.
fn check_settled(read: &dyn Read, collection: &store::Collection, apply_version: u32) -> Result<(), Refusal> {
    let id = collection.id;
    let why = if TAKING.get(read, &id)?.is_some() {
        "another snapshot of it is being taken"
    } else if SnapshotView::new(read).is_restoring(id)? {
        "it is being restored"
    } else if is_truncating(read, collection, apply_version)? {
        "it is being truncated"
    } else {
        return Ok(());
    };
    Err(Rejection::Unavailable { detail: format!("no snapshot of collection {id} now: {why}") }.into())
}

/// The first apply version in which a truncation may hide behind a full page of broadcasts.
const FULL_PAGE_SINCE: u32 = 11;

fn is_truncating(read: &dyn Read, collection: &store::Collection, apply_version: u32) -> io::Result<bool> {
    for vchannel in &collection.vchannels {
        if TRUNCATIONS.get(read, vchannel)?.is_some() {
            return Ok(true);
        }
    }
    let truncates = |task: store::BroadcastTask| task.message_type == i32::from(MessageType::TruncateCollection);
    let page = SUBJECT_BROADCASTS.page(read, &collection.id, None, scaled(MAX_LOOKED_AT_BROADCASTS))?;
    if page.len() == scaled(MAX_LOOKED_AT_BROADCASTS) && apply_version >= FULL_PAGE_SINCE {
        return Ok(true);
    }
    for ((_, id), _) in page {
        if BROADCASTS.get(read, &id)?.is_some_and(truncates) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn checkpoints(read: &dyn Read, collection: &store::Collection) -> Result<Vec<MsgPosition>, Refusal> {
    let missing = || Rejection::Internal { detail: "no valid channel seek position for snapshot".to_owned() };
    let mut positions = Vec::with_capacity(collection.vchannels.len());
    for vchannel in &collection.vchannels {
        let position = CHECKPOINTS.get_or_default(read, vchannel)?.position.ok_or_else(missing)?;
        positions.push(MsgPosition { channel_name: vchannel.clone(), ..position });
    }
    Ok(positions)
}

/// Copies the next segments. The snapshot is ready after the last one.
pub(super) fn step(ctx: &mut CommandContext<'_, '_>, mut row: store::CollectionSnapshot) -> io::Result<()> {
    let collection_id = row.collection_id;
    let mut progress = TAKING.get(ctx.txn, &collection_id)?.ok_or_else(|| TAKING.missing(&collection_id))?;
    let after = (collection_id, progress.after_partition, progress.after_segment);
    let page = COLLECTION_SEGMENTS.page(ctx.txn, &collection_id, Some(&after), scaled(STEP))?;
    for ((_, partition_id, id), _) in &page {
        if !is_decided(ctx.txn, row.id, *id)? {
            let segment = SEGMENTS.get(ctx.txn, id)?.ok_or_else(|| SEGMENTS.missing(id))?;
            copy(ctx.txn, &row, &segment, &mut progress)?;
        }
        (progress.after_partition, progress.after_segment) = (*partition_id, *id);
    }
    if page.len() == scaled(STEP) {
        TAKING.put(ctx.txn, &collection_id, &progress);
        return Ok(());
    }
    TAKING.delete(ctx.txn, &collection_id);
    row.set_state(CollectionSnapshotState::Ready);
    row.size = progress.size;
    save(ctx, &row)?;
    let size = row.size.unwrap_or_default();
    let detail = format!("{} segments, {} rows", size.segments, size.rows);
    journal::event(journal::COLLECTION_SNAPSHOT, "created", &row.name).of(collection_id).detail(detail).write(ctx)
}

/// Must be called before a segment or its files are written. `old` is `None` for a new one.
pub(in crate::state) fn segment_changes(
    txn: &mut Txn<'_>,
    old: Option<&store::Segment>,
    new: &store::Segment,
) -> io::Result<()> {
    let Some(mut progress) = TAKING.get(txn, &new.collection_id)? else { return Ok(()) };
    let id = progress.snapshot_id;
    let is_passed = (new.partition_id, new.id) <= (progress.after_partition, progress.after_segment);
    if is_passed || is_decided(txn, id, new.id)? {
        return Ok(());
    }
    let row = SNAPSHOTS.get(txn, &id)?.ok_or_else(|| SNAPSHOTS.missing(&id))?;
    match old {
        Some(old) if copy(txn, &row, old, &mut progress)? => TAKING.put(txn, &new.collection_id, &progress),
        _ => MEMBERS.put(txn, &(id, LEFT_OUT, new.id), &store::SnapshotSegment::default()),
    }
    Ok(())
}

fn is_decided(read: &dyn Read, snapshot_id: i64, segment_id: i64) -> io::Result<bool> {
    Ok(HOLDS.get(read, &(segment_id, snapshot_id))?.is_some()
        || MEMBERS.get(read, &(snapshot_id, LEFT_OUT, segment_id))?.is_some())
}

/// Copies the segment's records if it belongs to the snapshot, and returns whether it does.
fn copy(
    txn: &mut Txn<'_>,
    row: &store::CollectionSnapshot,
    segment: &store::Segment,
    progress: &mut store::SnapshotProgress,
) -> io::Result<bool> {
    if !belongs(row, segment) {
        return Ok(false);
    }
    let files = movable(segment, SEGMENT_FILES.get_or_default(txn, &segment.id)?);
    // A node fails its whole task on a segment without logs.
    if files.binlogs.iter().chain(&files.deltalogs).all(|group| group.binlogs.is_empty()) {
        return Ok(false);
    }
    let mut indexes = TaskView::new(txn).indexes(segment.id)?;
    indexes.retain(|built| built.state() == IndexState::Finished && !built.files.is_empty());
    indexes.retain(|built| row.indexes.binary_search(&built.index_id).is_ok());

    let group = if segment.level() == SegmentLevel::L0 { DELETES } else { ROWS };
    let rows = if group == ROWS { u64::try_from(segment.rows).unwrap_or(0) } else { 0 };
    let bytes = indexes.iter().map(|built| built.disk_bytes).fold(segment.disk_bytes, u64::saturating_add);
    let size = progress.size.get_or_insert_default();
    size.segments += 1;
    size.rows = size.rows.saturating_add(rows);
    size.bytes = size.bytes.saturating_add(bytes);

    let member = store::SnapshotSegment { segment: Some(segment.clone()), files: Some(files), indexes };
    member.held_ids().for_each(|id| HOLDS.put(txn, &(id, row.id), &store::Present {}));
    MEMBERS.put(txn, &(row.id, group, segment.id), &member);
    Ok(true)
}

/// As in Milvus, a segment must begin before its checkpoint: the deletes that concern later rows may not be saved yet.
fn belongs(row: &store::CollectionSnapshot, segment: &store::Segment) -> bool {
    let is_hidden = segment.importing || (segment.invisible && segment.created_by_compaction);
    // The segments of a dropped partition may still be live for a moment.
    let has_place = segment.partition_id < 0 || row.partitions.binary_search(&segment.partition_id).is_ok();
    let begin_ts = segment.begin_ts();
    let precedes =
        |checkpoint: &MsgPosition| checkpoint.channel_name == segment.vchannel && begin_ts < checkpoint.timestamp;
    segment.state() != SegmentState::Dropped && !is_hidden && has_place && row.positions.iter().any(precedes)
}

/// Names the files of statistics relative to their field's folder, so that the names hold for a copy too.
fn movable(segment: &store::Segment, mut files: store::SegmentFiles) -> store::SegmentFiles {
    files.json_stats.retain(|_, json| json.json_key_stats_data_format >= JSON_FORMAT_MIN);
    let texts = files.text_stats.iter_mut().map(|(field_id, text)| (field_id, &mut text.files));
    let json = files.json_stats.iter_mut().map(|(field_id, json)| (field_id, &mut json.files));
    for (field_id, names) in texts.chain(json) {
        let folder = format!("/{}/{}/{field_id}/", segment.partition_id, segment.id);
        for name in names {
            if let Some((_, relative)) = name.split_once(&folder) {
                *name = relative.to_owned();
            }
        }
    }
    files
}
