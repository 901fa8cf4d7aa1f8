//! The space that an import takes: the size of its segments, and its part of the disk quotas.

use std::io;

use roost_core::pb::store::{self, ImportStage};
use roost_core::quota::disk_left;
use roost_core::state::import::ImportView;
use roost_core::state::pairs;

use super::options;
use crate::compaction::full_bytes;
use crate::shared::Shared;

pub(super) fn segment_bytes(shared: &Shared, job: &store::ImportJob) -> io::Result<i64> {
    let config = shared.config.get();
    if job.is_l0 {
        return Ok(i64::try_from(config.tasks.import_delete_segment_bytes).unwrap_or(i64::MAX));
    }
    let view = shared.leader.view()?;
    let schema = view.collection_by_id(job.collection_id)?.unwrap_or_default().decoded_schema()?;
    let bytes = full_bytes(&schema, &view.indexes(job.collection_id)?, &config.compaction);
    Ok(i64::try_from(bytes).unwrap_or(i64::MAX))
}

/// Whether the rows need more disk space than the quotas leave, after the rows that other jobs are about to write.
/// Counts only before the first task has begun.
pub(super) fn exceeds_quota(shared: &Shared, job: &store::ImportJob) -> io::Result<bool> {
    let view = shared.leader.view()?;
    let imports = view.imports();
    let own = Unwritten::of(&imports, job)?;
    if own.has_begun || options::skips_disk_quota(&pairs(&imports.input(job.id)?.options)) {
        return Ok(false);
    }
    let config = shared.config.get();
    let Some(left) = disk_left(view.as_ref(), &config.quota, job.collection_id, &job.partitions)? else {
        return Ok(false);
    };
    let mut in_collection = own.bytes;
    let mut in_cluster = own.bytes;
    for id in imports.open()?.into_iter().filter(|id| *id != job.id) {
        let Some(other) = imports.job(id)?.filter(|other| other.stage() == ImportStage::Writing) else { continue };
        let unwritten = Unwritten::of(&imports, &other)?;
        // Of two jobs that are checked at the same time, the older one goes first.
        let bytes = if unwritten.has_begun || other.id < job.id { unwritten.bytes } else { 0 };
        in_cluster = in_cluster.saturating_add(bytes);
        if other.collection_id == job.collection_id {
            in_collection = in_collection.saturating_add(bytes);
        }
    }
    let totals = view.segments().all_totals()?;
    let used: f64 = totals.iter().map(|(_, totals)| totals.disk_bytes as f64).sum();
    Ok(in_collection > left || used + in_cluster as f64 > config.quota.protections.disk.cluster.bytes())
}

/// The rows of a job that no segment counts yet.
struct Unwritten {
    bytes: u64,
    has_begun: bool,
}

impl Unwritten {
    fn of(imports: &ImportView<'_>, job: &store::ImportJob) -> io::Result<Self> {
        let mut tasks = imports.tasks(job.id)?;
        tasks.retain(|task| task.writes);
        let files = tasks.iter().filter(|task| !task.done).flat_map(|task| &task.files);
        let bytes = files.map(|file| u64::try_from(file.memory_bytes).unwrap_or(0)).fold(0, u64::saturating_add);
        Ok(Unwritten { bytes, has_begun: tasks.iter().any(|task| task.attempt > 0) })
    }
}
