//! Describes data node tasks to operators, including what each task is waiting for.

use std::io;

use roost_cluster::client::data::Task;
use roost_raft::kv::Read;
use roost_state_machine::pb::store::{self, TaskKind, WorkerRole};
use roost_state_machine::state::View;
use roost_state_machine::state::engine::tables::{SEGMENT_TASKS, TASKS};

/// Maximum number of tasks that are shown for one segment.
const SEGMENT_TASKS_MAX: usize = 1000;

/// Returns the waiting and running tasks of a segment.
pub(super) fn by_segment(read: &dyn Read, segment_id: i64) -> io::Result<Vec<store::Task>> {
    let page = SEGMENT_TASKS.page(read, &segment_id, None, SEGMENT_TASKS_MAX)?;
    page.into_iter().filter_map(|(_, reference)| TASKS.get(read, &reference.id).transpose()).collect()
}

pub(crate) fn kind_name(kind: TaskKind) -> &'static str {
    match kind {
        TaskKind::Sort => "sort",
        TaskKind::Index => "index",
        TaskKind::Text => "text",
        TaskKind::Json => "json",
        TaskKind::L0Compaction => "deletes",
        TaskKind::Merge => "merge",
        TaskKind::Cluster => "cluster",
        TaskKind::Unspecified => "unknown",
    }
}

pub(super) fn to_proto(task: &store::Task) -> Task {
    Task { id: task.id, kind: kind_name(task.kind()).to_owned(), node: task.node, attempt: task.attempt }
}

pub(super) struct DataNodeList(Vec<store::Worker>);

impl DataNodeList {
    pub(super) fn read(view: &View<'_>) -> io::Result<Self> {
        let mut nodes = view.workers()?;
        nodes.retain(|worker| worker.role() == WorkerRole::DataNode);
        Ok(DataNodeList(nodes))
    }

    /// Explains why a task is not finished.
    pub(super) fn wait_reason(&self, view: &View<'_>, task: &store::Task) -> io::Result<String> {
        let store::Task { node, node_revision, attempt, .. } = task;
        let failure = view.tasks().task_failure(task)?;
        let is_assignee = |worker: &store::Worker| worker.id == *node && worker.created_revision == *node_revision;
        let is_schedulable = |worker: &store::Worker| !worker.draining && !worker.frozen && !worker.stopping;
        let status = if self.0.iter().any(is_assignee) {
            &format!("data node {node} works on it, in attempt {attempt}")
        } else if view.tasks().is_blocked(task)? {
            "it waits for another task on the same partition"
        } else if self.0.is_empty() {
            "no data node is registered, so start one"
        } else if !self.0.iter().any(is_schedulable) {
            "all data nodes are frozen or draining (see `roostctl node list --role datanode`)"
        } else if failure.is_some() {
            "it is tried again after a pause"
        } else {
            "it waits for a free slot; start more data nodes if this lasts"
        };
        Ok(failure.map_or_else(|| status.to_owned(), |failure| format!("{status}; it {failure}")))
    }
}

/// Returns the display name of a failed task.
pub fn task_name(failure: &store::TaskFailure) -> &'static str {
    match failure.kind() {
        TaskKind::Sort => "sort",
        TaskKind::Index => "index",
        TaskKind::Text => "text index",
        TaskKind::Json => "JSON statistics",
        TaskKind::L0Compaction => "compaction of deletes",
        TaskKind::Merge => "merge",
        TaskKind::Cluster => "clustering",
        TaskKind::Unspecified => "task",
    }
}
