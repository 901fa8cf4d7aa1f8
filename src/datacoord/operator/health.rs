//! Finds the tasks of data nodes that keep failing or take too long, for `roostctl health`.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use roost_core::cluster::call::Call;
use roost_core::cluster::call_error::CallError;
use roost_core::pb::store;
use roost_core::state::View;
use roost_core::state::import::ImportView;
use roost_raft::kv::Read;

use super::tasks::{self, DataNodes};
use crate::limits::TASK_FAILURES_MIN;
use crate::{DataCoord, Finding};

/// A task that has ended in failure counts for this time. The leader repeats a compaction sooner if it is still due.
const RECENT_MS: u64 = 10 * 60 * 1000;
/// Maximum number of problems of each kind in one answer.
const PROBLEMS_MAX: usize = 8;
/// Maximum number of failures that are read for one collection.
const FAILURES_READ: usize = 256;
/// The number of the oldest tasks whose ages are checked.
const TASKS_READ: usize = 1024;

impl DataCoord {
    /// Returns a finding for each collection whose tasks fail or are late, each failed index, and each import that is
    /// stuck or was read from outside the allowed folders.
    pub async fn failing_tasks(&self, call: &Call) -> Result<Vec<Finding>, CallError> {
        self.metastore.barrier(call).await?;
        let this = self.clone();
        let reading = tokio::task::spawn_blocking(move || -> Result<Vec<Finding>, CallError> {
            let view = this.metastore.local_view()?;
            Ok([of_segments(&view)?, this.late_work(&view)?, of_indexes(&view)?, of_imports(view.as_ref())?].concat())
        });
        let mut problems = reading.await.map_err(io::Error::other)??;
        problems.extend(self.tolerated_imports.problem().map(Finding::OpenImportFolders));
        problems.extend(self.resources.problem());
        Ok(problems)
    }

    /// Returns the oldest late work of each collection. A task that keeps failing has a finding of its own.
    fn late_work(&self, view: &View<'_>) -> io::Result<Vec<Finding>> {
        let (limit_ms, now_ms) = (self.config.get().compaction.task_wait_max_ms, self.clock.now_ms());
        let (nodes, mut late) = (DataNodes::read(view)?, BTreeMap::new());
        for task in view.tasks().tasks(0, TASKS_READ)? {
            let age_ms = now_ms.saturating_sub(self.ages.created_ms(&task, now_ms));
            if age_ms <= limit_ms || late.contains_key(&task.collection_id) {
                continue;
            }
            if view.tasks().failure_of_task(&task)?.is_none_or(|failure| failure.count < TASK_FAILURES_MIN) {
                let what = format!("task {} ({})", task.id, tasks::kind(&task));
                late.insert(task.collection_id, (what, age_ms, nodes.waits_for(view, &task)?));
            }
        }
        for (id, segment, age, cause) in self.loops.waiting_deletes.late(Duration::from_millis(limit_ms)) {
            let what = format!("the compaction of the deletes in segment {segment}");
            late.entry(id).or_insert((what, u64::try_from(age.as_millis()).unwrap_or(u64::MAX), cause.to_owned()));
        }
        let mut problems = Vec::new();
        for (collection_id, (what, age_ms, cause)) in late.into_iter().take(PROBLEMS_MAX) {
            let Some(collection) = view.collection_by_id(collection_id)?.map(|row| row.name) else { continue };
            problems.push(Finding::WorkLate { collection_id, collection, what, age_ms, cause });
        }
        Ok(problems)
    }
}

fn of_segments(view: &View<'_>) -> io::Result<Vec<Finding>> {
    let mut problems = Vec::new();
    let mut after = 0;
    while problems.len() < PROBLEMS_MAX {
        let page = view.tasks().failures(after, FAILURES_READ)?;
        let Some(first) = page.first() else { break };
        after = first.collection_id;
        let Some(collection) = view.collection_by_id(after)? else { continue };
        let mut failures = Vec::new();
        for failure in page.into_iter().filter(|failure| failure.collection_id == after) {
            failures.extend(is_failing(view, &failure)?.then_some(failure));
        }
        if !failures.is_empty() {
            problems.push(Finding::TasksFail { collection: collection.name, failures });
        }
    }
    Ok(problems)
}

fn is_failing(view: &View<'_>, failure: &store::TaskFailure) -> io::Result<bool> {
    Ok(match view.tasks().task(failure.task_id)? {
        Some(task) => failure.count >= TASK_FAILURES_MIN && view.tasks().wanted(&task)?.is_some(),
        None => view.clock_ms()?.saturating_sub(failure.at_ms) < RECENT_MS,
    })
}

fn of_indexes(view: &View<'_>) -> io::Result<Vec<Finding>> {
    let mut problems = Vec::new();
    for (collection_id, index_id) in view.tasks().failed_indexes()? {
        let Some(collection) = view.collection_by_id(collection_id)? else { continue };
        let Some(index) = view.indexes(collection_id)?.into_iter().find(|index| index.id == index_id) else { continue };
        let reason = view.tasks().index_totals(collection_id, index_id)?.fail_reason;
        let (collection, index) = (collection.name, index.name);
        problems.push(Finding::IndexFailed { collection_id, collection, index_id, index, reason });
    }
    problems.truncate(PROBLEMS_MAX);
    Ok(problems)
}

fn of_imports(read: &dyn Read) -> io::Result<Vec<Finding>> {
    let imports = ImportView::new(read);
    let mut problems = Vec::new();
    for id in imports.open()? {
        if let Some(job) = imports.job(id)?.filter(|job| !job.has_ended() && job.failures >= TASK_FAILURES_MIN) {
            problems.push(Finding::ImportFails { job: id, reason: crate::import::reason(&job) });
        }
    }
    problems.truncate(PROBLEMS_MAX);
    Ok(problems)
}
