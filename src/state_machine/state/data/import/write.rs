//! Records the segments that a data node has written for an import. Sorting starts only after the last part of a
//! result, since a new attempt may replace them.

use std::fmt;

use prost::Message;
use serde::{Deserialize, Serialize};

use super::release::ReleaseImportTask;
use super::tables::IMPORT_TASKS;
use super::task::active_task;
use super::{BatchOutcome, IMPORT_SEGMENT_BATCH, end};
use crate::error::Rejection;
use crate::pb::common::{SegmentLevel, SegmentState};
use crate::pb::msg::MsgPosition;
use crate::pb::store;
use crate::state::data::segment;
use crate::state::engine::limits::test_scaled;
use crate::state::engine::tables::SEGMENTS;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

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

impl Apply for WriteImport {
    const NAME: &'static str = "import_write";
    type Reply = BatchOutcome;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<BatchOutcome, ApplyError> {
        if self.segments.len() > test_scaled(IMPORT_SEGMENT_BATCH) {
            let detail = format!("{} segments, at most {IMPORT_SEGMENT_BATCH} at once", self.segments.len());
            return Err(Rejection::ParameterTooLarge { detail }.into());
        }
        let key = (self.job, self.task);
        let active = active_task(ctx, key)?.filter(|(_, task)| task.writes && task.attempt == self.attempt);
        let Some((job, mut task)) = active else { return Ok(BatchOutcome::Gone) };
        if end::fail_if_dropped(ctx, &job)? {
            return Ok(BatchOutcome::Gone);
        }
        for written in &self.segments {
            write_segment(ctx, &job, &task, written)?;
        }
        if !self.is_last {
            return Ok(BatchOutcome::Done);
        }
        task.done = true;
        task.done_ms = ctx.now_ms;
        task.rows =
            if ctx.rules.imports_count_written_rows() { written_rows(ctx, &task)? } else { task.scanned_rows() };
        IMPORT_TASKS.put(ctx.txn, &key, &task);
        ReleaseImportTask { job: self.job, task: self.task }.apply(ctx)
    }
}

impl fmt::Display for WriteImport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let WriteImport { job, task, attempt, segments, is_last } = self;
        write!(f, "import write {job} task={task} attempt={attempt} segments={} is_last={is_last}", segments.len())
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
    let is_v3 = ctx.rules.supports_storage_v3() && !written.manifest_path.is_empty();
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
