//! Operator API for listing and cancelling data node tasks.

use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_cluster::client::data::{Filter, ListTasksResponse, ListedTask};
use roost_raft::kv::Read;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::store;
use roost_state_machine::state::View;
use roost_state_machine::state::data::task::{FailAttempt, TaskOutcome, is_compaction};

use super::compactions::{RUNNING, TASK_STATES, WAITING, queue_cursors};
use super::page::{self, Cursor};
use super::tasks::{self, DataNodeList};
use crate::DataCoord;
use crate::collection_snapshot::current_names;

const CANCELLED: &str = "cancelled by an operator";

/// Returns one page of tasks, in the order of the queue.
pub(super) fn list(
    read: &dyn Read,
    filter: &Filter,
    created_ms: impl Fn(&store::Task) -> u64,
) -> Result<ListTasksResponse, CallError> {
    let view = View::new(read);
    page::check_state(&filter.state, &TASK_STATES, "a task")?;
    let (collection, partition) = page::scope(&view, filter)?;
    let is_selected = |task: &store::Task| {
        (filter.state.is_empty() || filter.state == if task.node == 0 { WAITING } else { RUNNING })
            && collection.is_none_or(|id| id == task.collection_id)
            && partition.is_none_or(|id| id == task.partition_id || task.partition_id < 0)
    };
    let nodes = DataNodeList::read(&view)?;
    let load = |(_, id): Cursor| {
        let Some(task) = view.tasks().task(id)?.filter(is_selected) else { return Ok(None) };
        let (database, collection) = current_names(&view, task.collection_id, Default::default())?;
        let failure = view.tasks().task_failure(&task)?.unwrap_or_default();
        Ok(Some(ListedTask {
            database,
            collection,
            created_ms: created_ms(&task),
            failures: failure.count,
            error: failure.reason,
            task: Some(tasks::to_proto(&task)),
            collection_id: task.collection_id,
            started_ms: if task.node == 0 { 0 } else { task.assigned_ms },
            waits_for: nodes.wait_reason(&view, &task)?,
            segments: if is_compaction(task.kind()) { task.inputs } else { vec![task.segment_id] },
        }))
    };
    let page = page::read(filter, |after, limit| queue_cursors(&view, after, limit), load)?;
    Ok(ListTasksResponse { next: page.next_token(), tasks: page.rows })
}

/// Builds the command that fails a task's current attempt. This ends a compaction; other kinds of task are retried.
pub(crate) fn cancel_command(view: &View<'_>, id: i64) -> Result<FailAttempt, CallError> {
    let not_found = || Rejection::invalid(format!("task {id} does not exist or has ended"));
    let task = view.tasks().task(id)?.ok_or_else(not_found)?;
    let attempt = task.attempt;
    let is_final = is_compaction(task.kind());
    Ok(FailAttempt { id, attempt, reason: CANCELLED.to_owned(), is_final })
}

impl DataCoord {
    /// Returns false if the task is unassigned. The leader drops the attempt from its node after the next poll.
    pub(super) async fn cancel_task(&self, call: &Call, id: i64) -> Result<bool, CallError> {
        let command = {
            let view = self.metastore.view(call).await?;
            cancel_command(&view, id)?
        };
        Ok(self.metastore.propose(call, command).await? == TaskOutcome::Done)
    }
}
