//! Counts unfinished data node tasks and imports.

use std::collections::BTreeMap;
use std::io;

use roost_state_machine::pb::store::{ImportStage, TaskKind};
use roost_state_machine::state::View;
use roost_state_machine::state::engine::tables::TASKS;

use crate::DataCoord;
use crate::operator::kind_name;

const KINDS: [TaskKind; 7] = [
    TaskKind::Sort,
    TaskKind::Index,
    TaskKind::Text,
    TaskKind::Json,
    TaskKind::L0Compaction,
    TaskKind::Merge,
    TaskKind::Cluster,
];
const IMPORT: &str = "import";
/// The size of a larger backlog is extrapolated from this many segments of each kind, so that a scrape stays cheap.
const SAMPLED_INPUTS_MAX: usize = 2048;

/// The unfinished tasks of one kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TaskBacklog {
    pub waiting: u64,
    pub running: u64,
    /// When the oldest task was created.
    pub created_ms: Option<u64>,
    /// When the oldest waiting task was created.
    pub waiting_since_ms: Option<u64>,
    /// When the oldest running attempt began.
    pub running_since_ms: Option<u64>,
    /// The uncompressed size of the segments that the tasks replace. Only sorts and compactions have any.
    pub input_bytes: u64,
}

/// Backlogs keyed by task kind, as named in `roostctl task list`, plus `import`.
pub type TaskBacklogs = BTreeMap<&'static str, TaskBacklog>;

impl TaskBacklog {
    fn add(&mut self, created_ms: u64, started_ms: Option<u64>) {
        let keep_min = |since: &mut Option<u64>, time: u64| *since = Some(since.map_or(time, |old| old.min(time)));
        keep_min(&mut self.created_ms, created_ms);
        let (count, since) = match started_ms {
            Some(_) => (&mut self.running, &mut self.running_since_ms),
            None => (&mut self.waiting, &mut self.waiting_since_ms),
        };
        *count += 1;
        keep_min(since, started_ms.unwrap_or(created_ms));
    }
}

fn estimate_bytes(view: &View<'_>, segments: &[i64]) -> io::Result<u64> {
    let stride = segments.len().div_ceil(SAMPLED_INPUTS_MAX).max(1);
    let mut bytes = 0_u64;
    for id in segments.iter().step_by(stride) {
        bytes = bytes.saturating_add(view.segments().get(*id)?.map_or(0, |row| row.memory_bytes));
    }
    Ok(bytes.saturating_mul(stride as u64))
}

impl DataCoord {
    /// Scans all tasks and unfinished imports. A task is running if it has a node.
    pub fn backlogs(&self, view: &View<'_>, now_ms: u64) -> io::Result<TaskBacklogs> {
        let mut backlogs: TaskBacklogs =
            KINDS.map(kind_name).into_iter().chain([IMPORT]).map(|kind| (kind, TaskBacklog::default())).collect();
        let mut inputs = BTreeMap::<_, Vec<i64>>::new();
        TASKS.for_each(view.as_ref(), &(), |_, task| {
            let sorted = (task.kind() == TaskKind::Sort).then_some(&task.segment_id);
            inputs.entry(kind_name(task.kind())).or_default().extend(task.inputs.iter().chain(sorted));
            let started_ms = (task.node != 0).then_some(task.assigned_ms);
            backlogs
                .entry(kind_name(task.kind()))
                .or_default()
                .add(self.task_ages.created_ms(&task, now_ms), started_ms);
        })?;
        for (kind, segments) in inputs {
            backlogs.entry(kind).or_default().input_bytes = estimate_bytes(view, &segments)?;
        }
        for id in view.imports().open_job_ids()? {
            let Some(job) = view.imports().job(id)?.filter(|job| !job.has_ended()) else { continue };
            // The job is waiting for the user to commit it, so it is not part of the cluster's backlog.
            if job.stage() == ImportStage::Uncommitted {
                continue;
            }
            let started_ms = (job.stage() != ImportStage::Announced).then_some(job.created_ms);
            backlogs.entry(IMPORT).or_default().add(job.created_ms, started_ms);
        }
        Ok(backlogs)
    }
}
