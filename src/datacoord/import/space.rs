//! Chooses an import's segment size and checks the import against the disk quotas and the memory ceiling.

use std::io;

use roost_milvus::quota::remaining_disk_quota;
use roost_state_machine::pb::store::{self, ImportStage};
use roost_state_machine::state::data::import::ImportView;
use roost_state_machine::state::serving::load::memory;
use roost_state_machine::state::{Ceiling, to_pairs};

use super::options;
use crate::compaction::max_segment_bytes;
use crate::context::TermContext;

pub(super) fn segment_bytes(ctx: &TermContext, job: &store::ImportJob) -> io::Result<i64> {
    let config = ctx.config.get();
    if job.is_l0 {
        return Ok(i64::try_from(config.tasks.import_delete_segment_bytes).unwrap_or(i64::MAX));
    }
    let view = ctx.leader.view()?;
    let schema = view.collection_by_id(job.collection_id)?.unwrap_or_default().decoded_schema()?;
    let bytes = max_segment_bytes(&schema, &view.indexes(job.collection_id)?, &config.compaction);
    Ok(i64::try_from(bytes).unwrap_or(i64::MAX))
}

/// Whether the job would exceed a disk quota, counting the rows that other jobs are about to write. Always false once
/// the job's first write task has started.
pub(super) fn exceeds_quota(ctx: &TermContext, job: &store::ImportJob) -> io::Result<bool> {
    let view = ctx.leader.view()?;
    let imports = view.imports();
    let pending = PendingWrites::read(&imports, job)?;
    if pending.has_started || options::skips_disk_quota(&to_pairs(&imports.input(job.id)?.options)) {
        return Ok(false);
    }
    let config = ctx.config.get();
    let Some(available) = remaining_disk_quota(view.as_ref(), &config.quota, job.collection_id, &job.partitions)?
    else {
        return Ok(false);
    };
    let mut collection_bytes = pending.bytes;
    let mut cluster_bytes = pending.bytes;
    for id in imports.open_job_ids()?.into_iter().filter(|id| *id != job.id) {
        let Some(other) = imports.job(id)?.filter(|other| other.stage() == ImportStage::Writing) else { continue };
        let other_writes = PendingWrites::read(&imports, &other)?;
        // If two jobs are checked at the same time, the older one has priority.
        let bytes = if other_writes.has_started || other.id < job.id { other_writes.bytes } else { 0 };
        cluster_bytes = cluster_bytes.saturating_add(bytes);
        if other.collection_id == job.collection_id {
            collection_bytes = collection_bytes.saturating_add(bytes);
        }
    }
    let totals = view.segments().all_totals()?;
    let used: f64 = totals.iter().map(|(_, totals)| totals.disk_bytes as f64).sum();
    Ok(collection_bytes > available || used + cluster_bytes as f64 > config.quota.protections.disk.cluster.bytes())
}

/// Whether the job would load more rows than its database has room for. Always false once its first write task has
/// started.
pub(super) fn exceeds_memory_ceiling(ctx: &TermContext, job: &store::ImportJob) -> io::Result<bool> {
    let view = ctx.leader.view()?;
    let Some(load) = view.load(job.collection_id)?.filter(|load| !job.is_l0 && load.includes_any(&job.partitions))
    else {
        return Ok(false);
    };
    let database_id = view.collection_by_id(job.collection_id)?.unwrap_or_default().database_id;
    let Some(ceiling) = view.database_by_id(database_id)?.and_then(|row| row.ceiling(Ceiling::Memory)) else {
        return Ok(false);
    };
    let pending = PendingWrites::read(&view.imports(), job)?;
    let added = pending.bytes.saturating_mul(load.replicas.len() as u64);
    Ok(!pending.has_started && memory::database_bytes(view.as_ref(), database_id)?.saturating_add(added) > ceiling)
}

/// A job's data that is not yet counted in any segment.
struct PendingWrites {
    bytes: u64,
    has_started: bool,
}

impl PendingWrites {
    fn read(imports: &ImportView<'_>, job: &store::ImportJob) -> io::Result<Self> {
        let mut tasks = imports.tasks(job.id)?;
        // Skip pre-import tasks, which only count rows.
        tasks.retain(|task| task.writes);
        let files = tasks.iter().filter(|task| !task.done).flat_map(|task| &task.files);
        let bytes = files.map(|file| u64::try_from(file.memory_bytes).unwrap_or(0)).fold(0, u64::saturating_add);
        Ok(PendingWrites { bytes, has_started: tasks.iter().any(|task| task.attempt > 0) })
    }
}
