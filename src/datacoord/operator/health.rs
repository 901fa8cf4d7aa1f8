//! Finds data node tasks that keep failing or are overdue, for `roostctl health`.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_raft::kv::Read;
use roost_state_machine::pb::store;
use roost_state_machine::state::data::import::ImportView;
use roost_state_machine::state::{View, physical_ms};

use super::causes::Explainer;
use super::tasks::{self, DataNodeList};
use crate::backfill::Backfill;
use crate::limits::TASK_FAILURES_MIN;
use crate::{DataCoord, DataCoordFinding};

/// How long a task that ended in failure is reported. The leader retries a compaction sooner if it is still needed.
const RECENT_FAILURE_MS: u64 = 10 * 60 * 1000;
/// Maximum number of problems of each kind in one response.
const PROBLEMS_MAX: usize = 8;
/// Maximum number of failures that are read for one collection.
const FAILURE_SCAN_LIMIT: usize = 256;
/// Only this many of the oldest tasks are checked for being overdue.
const TASK_SCAN_LIMIT: usize = 1024;
const CLUSTERING_CAUSE: &str =
    "its segments are not sorted and indexed yet, or the leader cannot write its statistics to the object store";

impl DataCoord {
    /// Returns a finding for each collection with failing or overdue tasks, each failed index, and each import that is
    /// stuck or read files outside the allowed prefixes.
    pub async fn task_findings(&self, call: &Call) -> Result<Vec<DataCoordFinding>, CallError> {
        self.metastore.read_barrier(call).await?;
        let this = self.clone();
        let handle = tokio::task::spawn_blocking(move || -> Result<Vec<DataCoordFinding>, CallError> {
            let view = this.metastore.local_view()?;
            Ok([
                task_failures(&view)?,
                this.overdue_work(&view)?,
                index_failures(&view)?,
                import_failures(view.as_ref())?,
            ]
            .concat())
        });
        let mut problems = handle.await.map_err(io::Error::other)??;
        problems.extend(self.resources.problem());
        Ok(problems)
    }

    /// Returns the oldest overdue work of each collection. A task that keeps failing is reported separately.
    fn overdue_work(&self, view: &View<'_>) -> io::Result<Vec<DataCoordFinding>> {
        let limit_ms = self.config.get().compaction.task_wait_max_ms;
        let now_ms = self.clock.now_ms();
        let nodes = DataNodeList::read(view)?;
        let mut overdue = BTreeMap::new();
        for task in view.tasks().tasks(0, TASK_SCAN_LIMIT)? {
            let age_ms = now_ms.saturating_sub(self.task_ages.created_ms(&task, now_ms));
            if age_ms <= limit_ms || overdue.contains_key(&task.collection_id) {
                continue;
            }
            if view.tasks().task_failure(&task)?.is_none_or(|failure| failure.count < TASK_FAILURES_MIN) {
                let what = format!("task {} ({})", task.id, tasks::kind_name(task.kind()));
                overdue.insert(task.collection_id, (what, age_ms, nodes.wait_reason(view, &task)?));
            }
        }
        for deletes in self.loops.backlog.overdue(Duration::from_millis(limit_ms)) {
            let what = format!("the compaction of the deletes in segment {}", deletes.segment_id);
            let age_ms = u64::try_from(deletes.waited.as_millis()).unwrap_or(u64::MAX);
            overdue.entry(deletes.collection_id).or_insert((what, age_ms, deletes.cause.to_owned()));
        }
        for clustering in view.tasks().clusterings(None)? {
            let first = clustering.segments.first().map(|id| view.segments().get(*id)).transpose()?.flatten();
            let age_ms = first.map_or(0, |row| now_ms.saturating_sub(physical_ms(row.last_expire_ts)));
            if age_ms > limit_ms {
                let what = format!("the clustering of partition {}", clustering.partition_id);
                overdue.entry(clustering.collection_id).or_insert((what, age_ms, CLUSTERING_CAUSE.to_owned()));
            }
        }
        // An added function cannot be searched during its backfill, so it goes before all other work.
        let backfills = self.overdue_backfills(view, now_ms)?;
        overdue.retain(|id, _| !backfills.contains_key(id));
        let all = backfills.into_iter().map(|work| (work, true)).chain(overdue.into_iter().map(|work| (work, false)));
        let mut problems = Vec::new();
        for ((collection_id, (what, age_ms, cause)), misses_rows) in all.take(PROBLEMS_MAX) {
            let Some(collection) = view.collection_by_id(collection_id)?.map(|row| row.name) else { continue };
            problems.push(DataCoordFinding::WorkOverdue {
                collection_id,
                collection,
                description: what,
                age_ms,
                cause,
                misses_rows,
            });
        }
        Ok(problems)
    }

    /// Returns the description, age and cause of each collection's backfill that is late, or cannot run at all.
    fn overdue_backfills(&self, view: &View<'_>, now_ms: u64) -> io::Result<BTreeMap<i64, (String, u64, String)>> {
        let config = self.config.get();
        let mut overdue = BTreeMap::new();
        for id in self.loops.backlog.backfills() {
            let Some(collection) = view.collection_by_id(id)?.filter(|_| overdue.len() < PROBLEMS_MAX) else {
                continue;
            };
            let Some((segment_id, since_ts)) = Backfill::read(view, &collection)?.oldest() else { continue };
            let age_ms = now_ms.saturating_sub(physical_ms(since_ts));
            if age_ms > config.compaction.task_wait_max_ms || !config.compaction.enabled {
                let cause = Explainer::new(view.as_ref())?.why_not_backfilled(segment_id, &collection, &config)?;
                overdue.insert(id, (format!("the backfill of segment {segment_id}"), age_ms, cause));
            }
        }
        Ok(overdue)
    }
}

fn task_failures(view: &View<'_>) -> io::Result<Vec<DataCoordFinding>> {
    let mut problems = Vec::new();
    let mut after = 0;
    while problems.len() < PROBLEMS_MAX {
        let page = view.tasks().failures(after, FAILURE_SCAN_LIMIT)?;
        let Some(first) = page.first() else { break };
        after = first.collection_id;
        let Some(collection) = view.collection_by_id(after)? else { continue };
        let mut failures = Vec::new();
        for failure in page.into_iter().filter(|failure| failure.collection_id == after) {
            failures.extend(is_failing(view, &failure)?.then_some(failure));
        }
        if !failures.is_empty() {
            problems.push(DataCoordFinding::TasksFailing { collection: collection.name, failures });
        }
    }
    Ok(problems)
}

fn is_failing(view: &View<'_>, failure: &store::TaskFailure) -> io::Result<bool> {
    Ok(match view.tasks().task(failure.task_id)? {
        Some(task) => failure.count >= TASK_FAILURES_MIN && view.tasks().live_inputs(&task)?.is_some(),
        None => view.clock_ms()?.saturating_sub(failure.at_ms) < RECENT_FAILURE_MS,
    })
}

fn index_failures(view: &View<'_>) -> io::Result<Vec<DataCoordFinding>> {
    let mut problems = Vec::new();
    for (collection_id, index_id) in view.tasks().failed_indexes()? {
        let Some(collection) = view.collection_by_id(collection_id)? else { continue };
        let indexes = view.indexes_with_successors(collection_id)?;
        let Some(index) = indexes.into_iter().find(|index| index.id == index_id) else { continue };
        let reason = view.tasks().index_totals(collection_id, index_id)?.fail_reason;
        let collection = collection.name;
        let index = index.name;
        problems.push(DataCoordFinding::IndexFailed { collection_id, collection, index_id, index, reason });
    }
    problems.truncate(PROBLEMS_MAX);
    Ok(problems)
}

fn import_failures(read: &dyn Read) -> io::Result<Vec<DataCoordFinding>> {
    let imports = ImportView::new(read);
    let mut problems = Vec::new();
    for id in imports.open_job_ids()? {
        if let Some(job) = imports.job(id)?.filter(|job| !job.has_ended() && job.failures >= TASK_FAILURES_MIN) {
            problems.push(DataCoordFinding::ImportFailing { job: id, reason: crate::import::failure_reason(&job) });
        }
    }
    problems.truncate(PROBLEMS_MAX);
    Ok(problems)
}
