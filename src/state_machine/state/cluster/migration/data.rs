//! Writes the segments, checkpoints and bulk imports migrated from Milvus, and queues missing sort and index tasks.

use std::collections::BTreeSet;
use std::io;

use roost_machine::kv::{Read, Txn};

use crate::error::Rejection;
use crate::pb::common::{IndexState, SegmentState};
use crate::pb::migration::data_record::Kind;
use crate::pb::migration::{self, BulkImport, CopiedSegments, DataRecord, Segments};
use crate::pb::schema::CollectionSchema;
use crate::pb::store::{self, ImportStage};
use crate::state::catalog::collection::dialect::predates_function;
use crate::state::catalog::{index, name};
use crate::state::cluster::worker::{Feature, record_use};
use crate::state::data::import::tables::{IMPORT_INPUTS, IMPORT_JOBS, IMPORT_TASKS, OPEN_IMPORTS};
use crate::state::data::import::{self, MAX_IMPORT_FILES, MAX_IMPORT_TASKS, MAX_IMPORTS};
use crate::state::data::{segment, task};
use crate::state::engine::limits::MAX_NAME_BYTES;
use crate::state::engine::table::KeyName;
use crate::state::engine::tables::{
    CHECKPOINTS, COLLECTIONS, INDEX_TOTALS, PARTITION_STATS, PARTITIONS, SEGMENT_INDEXES, SEGMENTS,
};
use crate::state::{ApplyError, CommandContext, LOGICAL_BITS};

pub(super) fn put(ctx: &mut CommandContext<'_, '_>, record: DataRecord) -> Result<(), ApplyError> {
    match record.kind {
        Some(Kind::Segments(record)) => put_segments(ctx, record),
        Some(Kind::Checkpoint(row)) => put_checkpoint(ctx, &row),
        Some(Kind::PartitionStats(record)) => put_partition_stats(ctx, record),
        Some(Kind::BulkImport(record)) => put_import(ctx, record),
        None => Err(invalid("a record about data is empty".to_owned())),
    }
}

fn invalid(detail: String) -> ApplyError {
    Rejection::invalid(detail).into()
}

/// The collection metadata that is shared by the segments of one record. Empty if the collection was dropped.
#[derive(Default)]
struct CollectionInfo {
    id: i64,
    vchannels: Vec<String>,
    schema: CollectionSchema,
    indexes: BTreeSet<i64>,
    /// A cache of the partitions known to exist.
    partitions: BTreeSet<i64>,
}

impl CollectionInfo {
    fn read(read: &dyn Read, id: i64) -> Result<Self, ApplyError> {
        let Some(row) = COLLECTIONS.get(read, &id)? else {
            return Ok(CollectionInfo { id, ..CollectionInfo::default() });
        };
        let schema = row.decoded_schema()?;
        let indexes = index::list(read, id)?.iter().map(|index| index.id).collect();
        Ok(CollectionInfo { id, vchannels: row.vchannels, schema, indexes, partitions: BTreeSet::new() })
    }

    /// Whether the vchannel and the partition of a segment exist. Partition -1 means all.
    fn can_hold(&mut self, read: &dyn Read, row: &store::Segment) -> Result<bool, ApplyError> {
        if row.partition_id >= 0 && !self.partitions.contains(&row.partition_id) {
            if PARTITIONS.get(read, &(self.id, row.partition_id))?.is_none() {
                return Ok(false);
            }
            self.partitions.insert(row.partition_id);
        }
        Ok(self.vchannels.contains(&row.vchannel))
    }
}

fn put_segments(ctx: &mut CommandContext<'_, '_>, record: Segments) -> Result<(), ApplyError> {
    let mut collection = CollectionInfo::read(ctx.txn, record.collection_id)?;
    record.segments.into_iter().try_for_each(|segment| put_segment(ctx, &mut collection, segment))
}

fn put_segment(
    ctx: &mut CommandContext<'_, '_>,
    collection: &mut CollectionInfo,
    record: migration::Segment,
) -> Result<(), ApplyError> {
    record.validate()?;
    let row = record.row.unwrap_or_default();
    let files = record.files.unwrap_or_default();
    check_is_new(ctx.txn, &row)?;
    let is_dropped = row.state() == SegmentState::Dropped;
    if row.collection_id != collection.id || !(is_dropped || collection.can_hold(ctx.txn, &row)?) {
        return Err(invalid(format!("the collection, partition or vchannel of segment {} does not exist", row.id)));
    }
    let row = save_segment(ctx, row, &files)?;
    if !is_dropped && ctx.rules.derives_used_features() && predates_function(&collection.schema, &files) {
        record_use(ctx, Feature::AddFunction)?;
    }
    let indexed = put_builds(ctx.txn, &row, &record.indexes, &collection.indexes)?;
    // Queueing tasks rereads the collection and the file list, so skip it for complete segments, which most are.
    let is_complete = row.sorted
        && indexed == collection.indexes.len()
        && task::missing_statistics(&collection.schema, &files).is_empty();
    if is_complete { Ok(()) } else { task::enqueue_next(ctx, &row) }
}

fn check_is_new(read: &dyn Read, row: &store::Segment) -> Result<(), ApplyError> {
    match SEGMENTS.get(read, &row.id)? {
        Some(_) => Err(invalid(format!("the segment {} exists already", row.id))),
        None => Ok(()),
    }
}

fn save_segment(
    ctx: &mut CommandContext<'_, '_>,
    mut row: store::Segment,
    files: &store::SegmentFiles,
) -> io::Result<store::Segment> {
    if row.state() == SegmentState::Dropped && row.dropped_at_ms == 0 {
        row.dropped_at_ms = ctx.now_ms;
    }
    segment::save_files(ctx, row, files)
}

/// Returns how many of the collection's indexes the segment has.
fn put_builds(
    txn: &mut Txn<'_>,
    row: &store::Segment,
    builds: &[store::SegmentIndex],
    index_ids: &BTreeSet<i64>,
) -> io::Result<usize> {
    let mut indexed = 0;
    for build in builds {
        if task::is_indexable(row) && index_ids.contains(&build.index_id) {
            task::put_index(txn, build)?;
            indexed += 1;
        } else {
            // The row is kept only so that garbage collection finds its files.
            SEGMENT_INDEXES.put(txn, &(row.id, build.index_id), build);
        }
    }
    Ok(indexed)
}

/// Writes segments ahead of their collection.
pub(super) fn put_copies(ctx: &mut CommandContext<'_, '_>, record: CopiedSegments) -> Result<(), ApplyError> {
    let index_ids = BTreeSet::from_iter(record.index_ids);
    for segment in record.segments {
        segment.validate()?;
        let row = segment.row.unwrap_or_default();
        check_is_new(ctx.txn, &row)?;
        let row = save_segment(ctx, row, &segment.files.unwrap_or_default())?;
        put_builds(ctx.txn, &row, &segment.indexes, &index_ids)?;
    }
    Ok(())
}

/// Deletes a segment that a live move has written, and its share of all totals.
pub(super) fn remove_copy(txn: &mut Txn<'_>, id: i64) -> io::Result<()> {
    let Some(mut row) = SEGMENTS.get(txn, &id)? else { return Ok(()) };
    row.set_state(SegmentState::Dropped);
    segment::write(txn, &row)?;
    for build in SEGMENT_INDEXES.rows(txn, &id, None, usize::MAX)? {
        SEGMENT_INDEXES.delete(txn, &(id, build.index_id));
        // The index may never arrive, if Milvus has dropped it.
        let key = (row.collection_id, build.index_id);
        if INDEX_TOTALS.get(txn, &key)?.is_some_and(|totals| totals.finished_segments + totals.failed_segments <= 0) {
            INDEX_TOTALS.delete(txn, &key);
        }
    }
    segment::remove(txn, &row)
}

impl migration::Segment {
    /// Whether the segment lacks the output of a function that was added to its collection later.
    pub fn predates_function(&self, schema: &CollectionSchema) -> bool {
        self.files.as_ref().is_some_and(|files| predates_function(schema, files))
    }

    /// Checks everything that does not depend on other records.
    pub fn validate(&self) -> Result<(), Rejection> {
        let row = self.row.as_ref().ok_or_else(|| Rejection::invalid("a segment has no row"))?;
        let is_valid = |index: &store::SegmentIndex| {
            let has_ended = matches!(index.state(), IndexState::Finished | IndexState::Failed);
            has_ended && index.segment_id == row.id && index.collection_id == row.collection_id
        };
        let problem = if row.vchannel.len() > MAX_NAME_BYTES {
            "has too long a name of its vchannel"
        } else if matches!(row.state(), SegmentState::None | SegmentState::NotExist | SegmentState::Importing) {
            "is in a state that nothing would end"
        } else if row.importing {
            "belongs to no running bulk import"
        } else if row.rows < 0 {
            "has a negative number of rows"
        } else if !self.indexes.iter().all(is_valid) {
            "has an index that is unfinished or not its own"
        } else if !self.indexes.is_sorted_by(|first, second| first.index_id < second.index_id) {
            "has indexes that are not sorted, or one of them twice"
        } else {
            return Ok(());
        };
        Err(Rejection::invalid(format!("the segment {} {problem}", row.id)))
    }
}

fn find_collection(read: &dyn Read, vchannel: &String) -> Result<i64, ApplyError> {
    let id = segment::collection_of(vchannel).unwrap_or_default();
    if COLLECTIONS.get(read, &id)?.is_none_or(|row| !row.vchannels.contains(vchannel)) {
        return Err(invalid(format!("no collection has the vchannel {}", name::escape(vchannel))));
    }
    Ok(id)
}

fn put_checkpoint(ctx: &mut CommandContext<'_, '_>, row: &store::Checkpoint) -> Result<(), ApplyError> {
    let position = row.position.as_ref().ok_or_else(|| Rejection::invalid("a checkpoint has no position"))?;
    find_collection(ctx.txn, &position.channel_name)?;
    CHECKPOINTS.put(ctx.txn, &position.channel_name, row);
    Ok(())
}

fn put_partition_stats(ctx: &mut CommandContext<'_, '_>, record: migration::PartitionStats) -> Result<(), ApplyError> {
    let migration::PartitionStats { vchannel, partition_id, row } = record;
    let collection_id = find_collection(ctx.txn, &vchannel)?;
    if PARTITIONS.get(ctx.txn, &(collection_id, partition_id))?.is_none() {
        return Err(invalid(format!("there is no partition {partition_id}")));
    }
    let key = (KeyName::from(vchannel), partition_id);
    if PARTITION_STATS.get(ctx.txn, &key)?.is_some() {
        return Err(invalid(format!("the statistics of partition {partition_id} exist already")));
    }
    PARTITION_STATS.put(ctx.txn, &key, &row.unwrap_or_default());
    Ok(())
}

fn put_import(ctx: &mut CommandContext<'_, '_>, record: BulkImport) -> Result<(), ApplyError> {
    let mut job = record.job.unwrap_or_default();
    let input = record.input.unwrap_or_default();
    if IMPORT_JOBS.get(ctx.txn, &job.id)?.is_some() {
        return Err(invalid(format!("the bulk import {} exists already", job.id)));
    }
    IMPORT_INPUTS.put(ctx.txn, &job.id, &input);
    if job.created_ms == 0 {
        job.created_ms = ctx.now_ms;
    }
    if job.has_ended() {
        return put_ended_import(ctx, job, &record.tasks);
    }
    let is_new = job.stage() == ImportStage::Announced && record.tasks.is_empty();
    let has_capacity = OPEN_IMPORTS.page(ctx.txn, &(), None, MAX_IMPORTS)?.len() < MAX_IMPORTS;
    if !is_new || !has_capacity || !(1..=MAX_IMPORT_FILES).contains(&input.files.len()) {
        return Err(invalid(format!("the bulk import {} cannot begin anew", job.id)));
    }
    OPEN_IMPORTS.put(ctx.txn, &job.id, &store::Present {});
    // Older Milvus versions assign the row timestamp only when they write the rows.
    let data_ts = if job.data_ts == 0 { ctx.now_ms << LOGICAL_BITS } else { job.data_ts };
    import::create_scan_tasks(ctx, job, data_ts)
}

fn put_ended_import(
    ctx: &mut CommandContext<'_, '_>,
    mut job: store::ImportJob,
    tasks: &[store::ImportTask],
) -> Result<(), ApplyError> {
    if tasks.len() > MAX_IMPORT_TASKS {
        return Err(invalid(format!("the bulk import {} has more than {MAX_IMPORT_TASKS} tasks", job.id)));
    }
    if job.ended_ms == 0 {
        job.ended_ms = ctx.now_ms;
    }
    for task in tasks {
        IMPORT_TASKS.put(ctx.txn, &(job.id, task.id), task);
    }
    IMPORT_JOBS.put(ctx.txn, &job.id, &job);
    Ok(())
}
