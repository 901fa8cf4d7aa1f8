//! Assigns import tasks to data nodes, and applies the result of the latest attempt while the job is running. A scan
//! task counts the rows in files, and a write task (`task.writes`) writes them into segments. `places` are (vchannel,
//! partition) pairs: for a file, those that its rows hash to; for a write task, one per segment.

use std::collections::BTreeSet;

use prost::Message;
use serde::{Deserialize, Serialize};

use super::command::ImportReply;
use super::tables::{IMPORT_INPUTS, IMPORT_JOBS, IMPORT_TASKS};
use super::{IMPORT_SEGMENT_BATCH, MAX_IMPORT_SEGMENTS, commit, end, plan};
use crate::error::Rejection;
use crate::pb::common::{SegmentLevel, SegmentState};
use crate::pb::msg::MsgPosition;
use crate::pb::schema::CollectionSchema;
use crate::pb::store::{self, ImportStage};
use crate::state::cluster::id;
use crate::state::data::{segment, task};
use crate::state::engine::context::{ApplyError, CommandContext};
use crate::state::engine::event::Event;
use crate::state::engine::limits::test_scaled;
use crate::state::engine::tables::SEGMENTS;

/// The number of columns that Milvus adds to the user's columns when it reserves ids.
const ADDED_COLUMNS: usize = 4;
/// Maximum number of ids for one attempt. The clock that seeds the id counter gains this many in about an hour.
const MAX_ATTEMPT_IDS: i64 = 1 << 40;
/// From this apply version on, each attempt has its own id, and a finished task records the rows actually written.
const ATTEMPT_IDS_SINCE: u32 = 10;

type ImportResult = Result<ImportReply, ApplyError>;
/// A job id and a task id.
type TaskKey = (i64, i64);

/// Assigns a task to a node as a new attempt, with its own ids for rows and files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignImport {
    pub job: i64,
    pub task: i64,
    pub node: i64,
    /// The etcd revision at which the node registered.
    pub node_revision: i64,
}

/// A node has written the rows of a task. Results with many segments are sent in several parts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteImport {
    pub job: i64,
    pub task: i64,
    pub attempt: i64,
    pub segments: Vec<WrittenSegment>,
    pub is_last: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WrittenSegment {
    pub id: i64,
    /// 0 for deletes, and for a segment without files.
    pub rows: i64,
    pub manifest_path: String,
    /// An encoded [`store::SegmentFiles`].
    pub files: Vec<u8>,
}

impl store::ImportTask {
    /// Returns the id of the current attempt on its node.
    pub fn task_id(&self) -> i64 {
        if self.attempt_id == 0 { self.id } else { self.attempt_id }
    }

    /// Returns the number of rows that the scan counted in the task's files.
    pub fn scanned_rows(&self) -> i64 {
        self.files.iter().map(|file| file.rows).fold(0, i64::saturating_add)
    }
}

/// Returns the unfinished task with its job, if the job is in the task's stage.
fn active_task(
    ctx: &CommandContext<'_, '_>,
    key: TaskKey,
) -> Result<Option<(store::ImportJob, store::ImportTask)>, ApplyError> {
    let Some(job) = IMPORT_JOBS.get(ctx.txn, &key.0)? else { return Ok(None) };
    let Some(task) = IMPORT_TASKS.get(ctx.txn, &key)?.filter(|task| !task.done) else { return Ok(None) };
    let stage = if task.writes { ImportStage::Writing } else { ImportStage::Scanning };
    Ok((job.stage() == stage).then_some((job, task)))
}

impl AssignImport {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> ImportResult {
        if self.node <= 0 {
            return Err(Rejection::invalid(format!("import task {} for node {}", self.task, self.node)).into());
        }
        let key = (self.job, self.task);
        let Some((job, mut task)) = active_task(ctx, key)? else { return Ok(ImportReply::Gone) };
        if end::fail_if_dropped(ctx, &job)? {
            return Ok(ImportReply::Gone);
        }
        task.attempt = task.attempt.saturating_add(1);
        task.node = self.node;
        task.node_revision = self.node_revision;
        task.rows = 0;
        if task.attempt > 1 && ctx.apply_version >= ATTEMPT_IDS_SINCE {
            task.attempt_id = id::alloc(ctx, 1)?;
        }
        if task.writes {
            task.ids = estimate_id_count(ctx, &task)?;
            task.first_id = alloc_many(ctx, task.ids)?;
        }
        IMPORT_TASKS.put(ctx.txn, &key, &task);
        ctx.events.push(Event::ImportsChanged { job: self.job });
        Ok(ImportReply::Assigned { attempt: task.attempt })
    }
}

/// Returns how many ids a node may need: one for each auto-generated primary key and for each binlog file.
fn estimate_id_count(ctx: &CommandContext<'_, '_>, task: &store::ImportTask) -> Result<i64, ApplyError> {
    let input = IMPORT_INPUTS.get_or_default(ctx.txn, &task.job_id)?;
    let schema = CollectionSchema::decode(input.schema.as_slice()).unwrap_or_default();
    let subfields: usize = schema.struct_array_fields.iter().map(|parent| parent.fields.len()).sum();
    let columns = i64::try_from(schema.fields.len() + subfields + ADDED_COLUMNS).unwrap_or(i64::MAX);
    let rows = task.files.iter().map(|file| file.rows).fold(1, i64::saturating_add);
    let ids_per_value = task::TaskRules::read(ctx.txn)?.ids_per_value;
    Ok(rows.saturating_mul(columns).saturating_mul(ids_per_value).clamp(1, MAX_ATTEMPT_IDS))
}

/// Allocates `count` consecutive ids, which may exceed the `u32` limit of a single allocation.
fn alloc_many(ctx: &mut CommandContext<'_, '_>, count: i64) -> Result<i64, ApplyError> {
    let chunk = |rest: i64| u32::try_from(rest).unwrap_or(u32::MAX);
    let first = id::alloc(ctx, chunk(count))?;
    let mut rest = count - i64::from(chunk(count));
    while rest > 0 {
        id::alloc(ctx, chunk(rest))?;
        rest -= i64::from(chunk(rest));
    }
    Ok(first)
}

pub(super) fn finish_scan(ctx: &mut CommandContext<'_, '_>, key: TaskKey, attempt: i64, files: &[u8]) -> ImportResult {
    let Some((mut job, mut task)) = active_task(ctx, key)?.filter(|(_, task)| !task.writes && task.attempt == attempt)
    else {
        return Ok(ImportReply::Gone);
    };
    let malformed = |error| Rejection::invalid(format!("the files of import task {}: {error}", task.id));
    let scanned = store::ImportedFiles::decode(files).map_err(malformed)?.files;
    let positions = |files: &[store::ImportedFile]| files.iter().map(|file| file.position).collect::<BTreeSet<_>>();
    let is_valid = |shard: &store::ImportPlace| {
        (shard.vchannel as usize) < job.vchannels.len() && (shard.partition as usize) < job.partitions.len()
    };
    let all_valid = scanned.iter().flat_map(|file| &file.places).all(is_valid)
        && scanned.iter().all(|file| file.rows == 0 || !file.places.is_empty());
    if scanned.len() != task.files.len() || positions(&scanned) != positions(&task.files) || !all_valid {
        return Err(Rejection::invalid(format!("import task {} has other files or places", task.id)).into());
    }
    task.files = scanned;
    task.done = true;
    task.done_ms = ctx.now_ms;
    IMPORT_TASKS.put(ctx.txn, &key, &task);
    record_task_done(&mut job);
    ctx.events.push(Event::ImportsChanged { job: job.id });
    match job.tasks_left {
        0 => create_write_tasks(ctx, job)?,
        _ => IMPORT_JOBS.put(ctx.txn, &job.id, &job),
    }
    Ok(ImportReply::Done)
}

/// Counts a finished task, and clears earlier failures, because the job is making progress again.
fn record_task_done(job: &mut store::ImportJob) {
    job.tasks_left = job.tasks_left.saturating_sub(1);
    job.failures = 0;
    job.failure.clear();
}

pub(super) fn record_retry(ctx: &mut CommandContext<'_, '_>, id: i64, reason: &str) -> ImportResult {
    let Some(mut job) = IMPORT_JOBS.get(ctx.txn, &id)?.filter(|job| job.tasks_left > 0) else {
        return Ok(ImportReply::Gone);
    };
    job.failures = job.failures.saturating_add(1);
    job.failure = task::truncate_reason(reason);
    IMPORT_JOBS.put(ctx.txn, &id, &job);
    Ok(ImportReply::Done)
}

pub(super) fn set_segment_size(ctx: &mut CommandContext<'_, '_>, id: i64, segment_bytes: i64) -> ImportResult {
    let is_scanning = |job: &store::ImportJob| job.stage() == ImportStage::Scanning;
    let Some(job) = IMPORT_JOBS.get(ctx.txn, &id)?.filter(is_scanning) else { return Ok(ImportReply::Gone) };
    IMPORT_JOBS.put(ctx.txn, &id, &store::ImportJob { segment_bytes, ..job });
    Ok(ImportReply::Done)
}

/// Creates the tasks that write the rows, after all rows were counted.
fn create_write_tasks(ctx: &mut CommandContext<'_, '_>, mut job: store::ImportJob) -> Result<(), ApplyError> {
    let mut files = Vec::new();
    for (key, mut scan) in IMPORT_TASKS.page(ctx.txn, &job.id, None, usize::MAX)? {
        files.extend(scan.files.iter().cloned());
        // The per-shard sizes can be large, and are not needed after planning.
        scan.files.iter_mut().for_each(|file| file.places.clear());
        IMPORT_TASKS.put(ctx.txn, &key, &scan);
    }
    if files.iter().all(|file| file.rows == 0) {
        return if job.has_two_phases { commit::set_uncommitted(ctx, job) } else { end::set_completed(ctx, job) };
    }
    let segment_bytes = if job.segment_bytes > 0 { job.segment_bytes } else { plan::DEFAULT_SEGMENT_BYTES };
    let shards = job.vchannels.len().saturating_mul(job.partitions.len());
    let mut groups = plan::plan_tasks(files, shards, segment_bytes, task::TaskRules::read(ctx.txn)?.import_task_bytes);
    // A task has no segments only if its files have no rows.
    groups.retain(|group| !group.places.is_empty());
    let segments: usize = groups.iter().map(|group| group.places.len()).sum();
    if segments > MAX_IMPORT_SEGMENTS {
        let reason = format!("the rows need {segments} segments, at most {MAX_IMPORT_SEGMENTS}; import fewer files");
        return end::set_failed(ctx, job, &reason);
    }
    job.tasks_left = u32::try_from(groups.len()).unwrap_or(u32::MAX);
    job.set_stage(ImportStage::Writing);
    for plan::TaskPlan { files, places } in groups {
        let count = u32::try_from(places.len()).unwrap_or(u32::MAX);
        let id = id::alloc(ctx, count.saturating_add(1))?;
        let first_segment = id.saturating_add(1);
        let job_id = job.id;
        let writes = true;
        let task = store::ImportTask { id, job_id, writes, files, places, first_segment, ..Default::default() };
        IMPORT_TASKS.put(ctx.txn, &(job.id, id), &task);
    }
    IMPORT_JOBS.put(ctx.txn, &job.id, &job);
    Ok(())
}

/// Records how many rows a node has written so far, for the progress that users see.
pub(super) fn set_progress(ctx: &mut CommandContext<'_, '_>, key: TaskKey, attempt: i64, rows: i64) -> ImportResult {
    match active_task(ctx, key)? {
        Some((_, mut task)) if task.attempt == attempt => {
            task.rows = rows;
            IMPORT_TASKS.put(ctx.txn, &key, &task);
            Ok(ImportReply::Done)
        }
        _ => Ok(ImportReply::Gone),
    }
}

impl WriteImport {
    /// Writes the segment records. Sorting starts only after the last part, since a new attempt may replace them.
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> ImportResult {
        if self.segments.len() > test_scaled(IMPORT_SEGMENT_BATCH) {
            let detail = format!("{} segments, at most {IMPORT_SEGMENT_BATCH} at once", self.segments.len());
            return Err(Rejection::ParameterTooLarge { detail }.into());
        }
        let key = (self.job, self.task);
        let active = active_task(ctx, key)?.filter(|(_, task)| task.writes && task.attempt == self.attempt);
        let Some((job, mut task)) = active else { return Ok(ImportReply::Gone) };
        if end::fail_if_dropped(ctx, &job)? {
            return Ok(ImportReply::Gone);
        }
        for written in &self.segments {
            write_segment(ctx, &job, &task, written)?;
        }
        if !self.is_last {
            return Ok(ImportReply::Done);
        }
        task.done = true;
        task.done_ms = ctx.now_ms;
        task.rows =
            if ctx.apply_version >= ATTEMPT_IDS_SINCE { written_rows(ctx, &task)? } else { task.scanned_rows() };
        IMPORT_TASKS.put(ctx.txn, &key, &task);
        enqueue_segments(ctx, key)
    }
}

/// Returns the number of rows in a task's segments. For L0 segments, counts the deletes.
fn written_rows(ctx: &CommandContext<'_, '_>, task: &store::ImportTask) -> Result<i64, ApplyError> {
    let mut rows: i64 = 0;
    for id in (task.first_segment..).take(task.places.len()) {
        let Some(row) = SEGMENTS.get(ctx.txn, &id)? else { continue };
        rows = rows.saturating_add(if row.level() == SegmentLevel::L0 { row.deleted_rows } else { row.rows });
    }
    Ok(rows)
}

fn write_segment(
    ctx: &mut CommandContext<'_, '_>,
    job: &store::ImportJob,
    task: &store::ImportTask,
    written: &WrittenSegment,
) -> Result<(), ApplyError> {
    let index = written.id.checked_sub(task.first_segment).and_then(|index| usize::try_from(index).ok());
    let shard = index.and_then(|index| task.places.get(index));
    let vchannel = shard.and_then(|shard| job.vchannels.get(shard.vchannel as usize));
    let partition = shard.and_then(|shard| job.partitions.get(shard.partition as usize));
    let (Some(vchannel), Some(partition)) = (vchannel, partition) else {
        return Err(Rejection::invalid(format!("import task {} has no segment {}", task.id, written.id)).into());
    };
    let malformed = |error| Rejection::invalid(format!("files of segment {}: {error}", written.id));
    let files = store::SegmentFiles::decode(written.files.as_slice()).map_err(malformed)?;
    // Nodes report no row count for deletes.
    let is_empty = if job.is_l0 { files.deltalogs.is_empty() } else { written.rows == 0 };
    if is_empty && SEGMENTS.get(ctx.txn, &written.id)?.is_none() {
        return Ok(());
    }
    let is_v3 = ctx.apply_version >= segment::STORAGE_V3_SINCE && !written.manifest_path.is_empty();
    let storage_version = if is_v3 { segment::V3 } else { segment::V2 };
    let channel_name = vchannel.clone();
    let timestamp = job.data_ts;
    let position = Some(MsgPosition { channel_name, timestamp, ..MsgPosition::default() });
    let row = store::Segment {
        id: written.id,
        collection_id: job.collection_id,
        partition_id: *partition,
        vchannel: vchannel.clone(),
        state: SegmentState::Importing.into(),
        level: if job.is_l0 { SegmentLevel::L0 } else { SegmentLevel::L1 }.into(),
        rows: if job.is_l0 { 0 } else { written.rows },
        start_position: position.clone(),
        dml_position: position,
        storage_version: if job.is_l0 { 0 } else { storage_version },
        manifest_path: written.manifest_path.clone(),
        importing: true,
        awaits_commit: job.has_two_phases,
        // The unsorted segment is never searched: a sorted segment replaces it first.
        invisible: !job.is_l0,
        last_expire_ts: u64::MAX,
        ..store::Segment::default()
    };
    segment::save_files(ctx, row, &files)?;
    Ok(())
}

/// Queues the next batch of a finished task's segments for sorting and indexing. `task.released` counts those done.
pub(super) fn enqueue_segments(ctx: &mut CommandContext<'_, '_>, key: TaskKey) -> ImportResult {
    let is_writing = |job: &store::ImportJob| job.stage() == ImportStage::Writing;
    let Some(mut job) = IMPORT_JOBS.get(ctx.txn, &key.0)?.filter(is_writing) else { return Ok(ImportReply::Gone) };
    let Some(mut task) = IMPORT_TASKS.get(ctx.txn, &key)?.filter(|task| task.writes && task.done) else {
        return Ok(ImportReply::Gone);
    };
    let released = task.released as usize;
    let total = task.places.len();
    if released >= total {
        return Ok(ImportReply::Gone);
    }
    let next = total.min(released.saturating_add(test_scaled(IMPORT_SEGMENT_BATCH)));
    for id in (task.first_segment..).skip(released).take(next - released) {
        let Some(mut row) = SEGMENTS.get(ctx.txn, &id)? else { continue };
        if row.state() != SegmentState::Importing {
            continue;
        }
        if row.rows == 0 && row.deleted_rows == 0 {
            segment::drop_segment(ctx, store::Segment { importing: false, ..row })?;
            continue;
        }
        row.set_state(SegmentState::Flushed);
        segment::write(ctx.txn, &row)?;
        task::enqueue_next(ctx, &row)?;
    }
    task.released = u32::try_from(next).unwrap_or(u32::MAX);
    IMPORT_TASKS.put(ctx.txn, &key, &task);
    ctx.events.push(Event::ImportsChanged { job: job.id });
    if next < total {
        return Ok(ImportReply::More);
    }
    record_task_done(&mut job);
    if job.tasks_left == 0 {
        job.set_stage(ImportStage::Building);
    }
    IMPORT_JOBS.put(ctx.txn, &job.id, &job);
    Ok(ImportReply::Done)
}
