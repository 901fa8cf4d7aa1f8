//! Counts the tasks of data nodes and the open imports.

use std::collections::BTreeMap;
use std::io;

use roost_core::pb::store::{ImportStage, TaskKind};
use roost_core::state::View;
use roost_core::state::tables::TASKS;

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

/// The unfinished tasks of one kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Backlog {
    pub waiting: u64,
    pub running: u64,
    /// When the oldest task was created.
    pub created_ms: Option<u64>,
    /// The same for the waiting ones.
    pub waits_since_ms: Option<u64>,
    /// When the oldest running attempt began.
    pub runs_since_ms: Option<u64>,
}

/// By the kinds of `roostctl task list`, and `import`.
pub type Work = BTreeMap<&'static str, Backlog>;

impl Backlog {
    fn add(&mut self, created_ms: u64, started_ms: Option<u64>) {
        let lower = |since: &mut Option<u64>, time: u64| *since = Some(since.map_or(time, |known| known.min(time)));
        lower(&mut self.created_ms, created_ms);
        let (count, since) = match started_ms {
            Some(_) => (&mut self.running, &mut self.runs_since_ms),
            None => (&mut self.waiting, &mut self.waits_since_ms),
        };
        *count += 1;
        lower(since, started_ms.unwrap_or(created_ms));
    }
}

impl DataCoord {
    /// Reads all tasks.
    pub fn work(&self, view: &View<'_>, now_ms: u64) -> io::Result<Work> {
        let mut work: Work =
            KINDS.map(kind_name).into_iter().chain([IMPORT]).map(|kind| (kind, Backlog::default())).collect();
        TASKS.for_each(view.as_ref(), &(), |_, task| {
            let started_ms = (task.node != 0).then_some(task.given_ms);
            work.entry(kind_name(task.kind())).or_default().add(self.ages.created_ms(&task, now_ms), started_ms);
        })?;
        for id in view.imports().open()? {
            let Some(job) = view.imports().job(id)?.filter(|job| !job.has_ended()) else { continue };
            // It waits for its user, and is no work of the cluster.
            if job.stage() == ImportStage::Uncommitted {
                continue;
            }
            let started_ms = (job.stage() != ImportStage::Announced).then_some(job.created_ms);
            work.entry(IMPORT).or_default().add(job.created_ms, started_ms);
        }
        Ok(work)
    }
}
