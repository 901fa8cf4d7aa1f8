//! Records the rows that a data node has counted in an import's files. The last scan creates the write tasks.

use std::collections::BTreeSet;
use std::fmt;

use prost::Message;
use serde::{Deserialize, Serialize};

use super::tables::{IMPORT_JOBS, IMPORT_TASKS};
use super::task::{active_task, record_task_done};
use super::two_phase::set_uncommitted;
use super::{ImportOutcome, MAX_IMPORT_SEGMENTS, end, plan};
use crate::error::Rejection;
use crate::pb::store::{self, ImportStage};
use crate::state::cluster::id;
use crate::state::data::task::TaskRules;
use crate::state::{Apply, ApplyError, CommandContext, Event, Flags};

/// A data node has counted the rows in a task's files (Milvus' pre-import).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScanImport {
    pub job: i64,
    pub task: i64,
    pub attempt: i64,
    /// An encoded `store::ImportedFiles`.
    pub files: Vec<u8>,
}

impl Apply for ScanImport {
    const NAME: &'static str = "import_scan";
    type Reply = ImportOutcome;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<ImportOutcome, ApplyError> {
        let key = (self.job, self.task);
        let Some((mut job, mut task)) =
            active_task(ctx, key)?.filter(|(_, task)| !task.writes && task.attempt == self.attempt)
        else {
            return Ok(ImportOutcome::Gone);
        };
        let malformed = |error| Rejection::invalid(format!("the files of import task {}: {error}", task.id));
        let scanned = store::ImportedFiles::decode(self.files.as_slice()).map_err(malformed)?.files;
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
        Ok(ImportOutcome::Done)
    }
}

impl fmt::Display for ScanImport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "import scan {} task={} attempt={}", self.job, self.task, self.attempt)
    }
}

/// Creates the tasks that write the rows, after all rows were counted.
fn create_write_tasks(ctx: &mut CommandContext<'_, '_>, mut job: store::ImportJob) -> Result<(), ApplyError> {
    let mut files = Vec::new();
    for (key, mut scan) in IMPORT_TASKS.page(ctx.txn, &job.id, None, usize::MAX)? {
        files.extend(scan.files.iter().cloned());
        // The per-shard sizes can be large, and are not needed after planning.
        for file in &mut scan.files {
            file.places.clear();
        }
        IMPORT_TASKS.put(ctx.txn, &key, &scan);
    }
    if files.iter().all(|file| file.rows == 0) {
        return if job.has_two_phases { set_uncommitted(ctx, job) } else { end::set_completed(ctx, job) };
    }
    let segment_bytes = if job.segment_bytes > 0 { job.segment_bytes } else { plan::DEFAULT_SEGMENT_BYTES };
    let shards = job.vchannels.len().saturating_mul(job.partitions.len());
    let mut groups = plan::plan_tasks(files, shards, segment_bytes, TaskRules::read(ctx.txn)?.import_task_bytes);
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
        let task =
            store::ImportTask { id, job_id: job.id, writes: true, files, places, first_segment, ..Default::default() };
        IMPORT_TASKS.put(ctx.txn, &(job.id, id), &task);
    }
    IMPORT_JOBS.put(ctx.txn, &job.id, &job);
    Ok(())
}
