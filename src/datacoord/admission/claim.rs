//! The bytes that an import or a restore is going to add, and that no segment counts yet.

use std::collections::BTreeSet;
use std::io;

use roost_state_machine::pb::store::{self, ImportStage, RestoreStage};
use roost_state_machine::state::data::collection_snapshot::SnapshotView;
use roost_state_machine::state::{View, to_pairs};

use crate::import::skips_disk_quota;

#[derive(Clone, Debug, Default)]
pub(super) struct Claim {
    pub database_id: i64,
    pub collection_id: i64,
    pub disk_bytes: u64,
    /// In all replicas, if the rows go to a loaded partition.
    pub memory_bytes: u64,
    /// Whether a task has been given to a node.
    pub has_started: bool,
    /// The partitions whose disk quotas hold. `None` if none of the settings' quotas do, as Milvus has it for restores.
    pub quota_partitions: Option<Vec<i64>>,
    /// False for the deletes of a backup, without which its restored rows would be wrong.
    pub is_held_to_ceiling: bool,
}

/// Returns the imports that are open, and the restores that copy.
pub(super) fn job_ids(view: &View<'_>) -> io::Result<BTreeSet<i64>> {
    let restores = SnapshotView::new(view.as_ref()).jobs(None, usize::MAX)?;
    let copying = restores.iter().filter(|job| job.stage() == RestoreStage::Copying).map(|job| job.id);
    Ok(view.imports().open_job_ids()?.into_iter().chain(copying).collect())
}

/// Returns the claims of the jobs that have started or are admitted.
pub(super) fn running(view: &View<'_>, admitted: &BTreeSet<i64>) -> io::Result<Vec<Claim>> {
    let mut claims = Vec::new();
    for id in job_ids(view)? {
        claims.extend(Claim::read(view, id)?.filter(|claim| claim.has_started || admitted.contains(&id)));
    }
    Ok(claims)
}

impl Claim {
    /// Returns `None` unless the job writes or copies.
    pub fn read(view: &View<'_>, id: i64) -> io::Result<Option<Self>> {
        let import = view.imports().job(id)?.filter(|job| job.stage() == ImportStage::Writing);
        let restore = SnapshotView::new(view.as_ref()).job(id)?.filter(|job| job.stage() == RestoreStage::Copying);
        let claim = match (import, restore) {
            (Some(job), _) => Self::of_import(view, job)?,
            (None, Some(job)) => Self::of_restore(view, &job)?,
            (None, None) => return Ok(None),
        };
        Ok(view.collection_by_id(claim.collection_id)?.map(|row| Claim { database_id: row.database_id, ..claim }))
    }

    fn of_import(view: &View<'_>, job: store::ImportJob) -> io::Result<Self> {
        let mut tasks = view.imports().tasks(job.id)?;
        // Skip pre-import tasks, which only count rows.
        tasks.retain(|task| task.writes);
        let bytes = |is_pending: fn(&store::ImportTask) -> bool| {
            let files = tasks.iter().filter(|task| is_pending(task)).flat_map(|task| &task.files);
            files.map(|file| u64::try_from(file.memory_bytes).unwrap_or(0)).fold(0, u64::saturating_add)
        };
        let load = view.load(job.collection_id)?.filter(|load| !job.is_l0 && load.includes_any(&job.partitions));
        // A task's segments count as memory only once they are released.
        let unreleased = bytes(|task| !task.done || (task.released as usize) < task.places.len());
        let skips_quotas = skips_disk_quota(&to_pairs(&view.imports().input(job.id)?.options));
        Ok(Claim {
            collection_id: job.collection_id,
            disk_bytes: bytes(|task| !task.done),
            memory_bytes: unreleased.saturating_mul(load.map_or(0, |load| load.replicas.len() as u64)),
            has_started: tasks.iter().any(|task| task.attempt > 0),
            is_held_to_ceiling: !(skips_quotas && job.is_l0),
            quota_partitions: (!skips_quotas).then_some(job.partitions),
            ..Claim::default()
        })
    }

    /// The segments of a task are written when a node gets it. The collection cannot be loaded meanwhile.
    fn of_restore(view: &View<'_>, job: &store::RestoreJob) -> io::Result<Self> {
        let snapshots = SnapshotView::new(view.as_ref());
        let mut claim = Claim { collection_id: job.id, is_held_to_ceiling: true, ..Claim::default() };
        for number in 0..job.tasks {
            let Some(task) = snapshots.task(job.id, number)? else { continue };
            claim.has_started |= task.attempt > 0;
            for id in task.sources.iter().filter(|_| task.attempt == 0) {
                let bytes = snapshots.source(job, &task, *id)?.segment.map_or(0, |segment| segment.disk_bytes);
                claim.disk_bytes = claim.disk_bytes.saturating_add(bytes);
            }
        }
        Ok(claim)
    }
}
