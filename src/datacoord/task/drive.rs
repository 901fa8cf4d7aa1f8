//! Runs one attempt of a task: assigns the task to a node, polls the node until the task ends, and commits the result
//! or the failure. Each attempt writes new files.

use std::io;
use std::time::{Duration, Instant};

use roost_cluster::call_error::CallError;
use roost_state_machine::pb::store::{self, TaskKind};
use roost_state_machine::state::cluster::worker::{Feature, was_used};
use roost_state_machine::state::data::task::{
    AbandonTask, AssignOutcome, AssignTask, FailAttempt, FailTask, FinishOutcome, UseNewIndexVersion, is_compaction,
};

use super::input::TaskInput;
use super::queue::{Outcome, Ticket};
use super::response::{TaskStatus, parse_response};
use super::{guard, request, time_limit};
use crate::context::TermContext;
use crate::data_nodes::QueueTicket;
use crate::data_nodes::node::{DataNode, DataNodeError, NodeSession, TaskKey};
use crate::data_nodes::poll::{AttemptError, NOT_READY, TaskPoller};

/// A compaction is abandoned after this many attempts, which frees its segments for another compaction.
const COMPACTION_ATTEMPTS: u32 = 3;
const NOT_NEEDED: &str = "it is no longer needed";

/// Runs a new attempt, or resumes polling the attempt that a previous leader started.
pub(super) async fn drive(ctx: &TermContext, ticket: Ticket) -> Outcome {
    let result = ctx.run_attempt(ticket).await;
    if let Err(reason) = &result {
        tracing::warn!(id = ticket.id, kind = ?ticket.kind, %reason, "an attempt of a data node's task has failed");
        if let Err(error) = ctx.record_failure(ticket, reason).await {
            tracing::debug!(id = ticket.id, %error, "could not record the failure of a task");
        }
    }
    match ctx.task(ticket.id) {
        Ok(None) => Outcome::Removed,
        Ok(Some(_)) if result.is_ok() => Outcome::Requeue,
        _ if result.is_err_and(|reason| reason.is_task_failure()) => Outcome::Failed,
        _ => Outcome::Interrupted,
    }
}

impl TermContext {
    async fn run_attempt(&self, ticket: Ticket) -> Result<(), AttemptError> {
        let id = ticket.id;
        let Some(task) = self.task(id)? else { return Ok(()) };
        if ticket.is_assigned
            && let Some(session) = NodeSession::assigned(task.node, task.node_revision)
        {
            let node = self.nodes.find(session)?.ok_or(AttemptError::NodeGone)?;
            // The previous leader may have died before sending the task. Nodes report unknown compactions as failed.
            return self.poll_task(&task, &node, is_compaction(task.kind())).await;
        }
        if is_compaction(task.kind()) {
            drop(self.compaction_gate.lock().await);
        }
        let Some(input) = self.read_input(&task)? else {
            self.fail(&task, NOT_NEEDED).await?;
            self.drop_attempt(&task);
            return Ok(());
        };
        let slots = input.slots(&task);
        let failed_on = self.leader.view()?.tasks().task_failure(&task)?.map(|failure| failure.node);
        let waiter =
            QueueTicket { priority: ticket.priority(), collection_id: task.collection_id, task_id: id, failed_on };
        let node = self.nodes.acquire(waiter, slots).await;
        let assign =
            AssignTask { id, node: node.id, node_revision: node.revision, log_id_count: input.log_id_count(&task) };
        let reply = self.leader.propose(assign).await?;
        self.drop_attempt(&task);
        let AssignOutcome::Assigned { attempt } = reply else { return Ok(()) };
        // Reread the task, because the segment may have changed while the task waited for a node. A higher attempt
        // number belongs to the next leader.
        let Some(task) = self.task(id)?.filter(|task| task.attempt == attempt) else { return Ok(()) };
        let Some(input) = self.read_input(&task)? else { return self.fail(&task, NOT_NEEDED).await };
        if let Some(reason) = guard::why_unsafe(&input, task.kind()) {
            return Err(AttemptError::Failed(reason.to_owned()));
        }
        // Record the first index that Milvus 2.6 cannot read, because it rules out a rollback.
        if guard::uses_new_version(&input, task.kind()) && !self.is_new_version_recorded()? {
            self.leader.propose(UseNewIndexVersion).await?;
        }
        let request = request::for_task(&input, &task, slots, &self.cluster.name);
        node.create_task(&request, &task_key(&task)).await?;
        self.poll_task(&task, &node, false).await
    }

    /// Polls a node until the task ends. With `may_be_unknown` (the node may never have got it), a failure is retried.
    async fn poll_task(&self, task: &store::Task, node: &DataNode, may_be_unknown: bool) -> Result<(), AttemptError> {
        let mut poll = TaskPoller::new(&self.nodes, node, task_key(task));
        let elapsed = Duration::from_millis(self.leader.view()?.clock_ms()?.saturating_sub(task.assigned_ms));
        let started = Instant::now();
        let result = loop {
            let response = poll.next().await?;
            if let Some(status) = response.status.as_ref().filter(|status| status.code == NOT_READY) {
                break Err(DataNodeError::Rejected(node.id, status.code, status.reason.clone()).into());
            }
            let config = self.config.get();
            let in_time = time_limit::check(&config.compaction, task.attempt, elapsed + started.elapsed());
            match parse_response(task, response) {
                TaskStatus::Running if in_time.is_err() => break in_time,
                TaskStatus::Running => {}
                TaskStatus::Finished(output, written) => {
                    let storage = &config.object_storage;
                    match self.manifests.finish_task(&self.leader, storage, task, output, &written).await {
                        // The proposal has had its effect although it has timed out.
                        Err(AttemptError::Raft(_)) if self.is_cancelled(task)? => break Ok(()),
                        // After a failed proposal, the next leader may still need the result.
                        Err(error @ AttemptError::Raft(_)) => return Err(error),
                        Ok(FinishOutcome::Outdated) => {
                            tracing::info!(id = task.id, "segments have changed during a data node's task");
                            break Ok(());
                        }
                        reply => break reply.map(drop),
                    }
                }
                TaskStatus::Failed(reason) if !may_be_unknown => break Err(AttemptError::Failed(reason)),
                TaskStatus::Failed(reason) | TaskStatus::Retry(reason) => break Err(AttemptError::Retry(reason)),
            }
            if self.is_cancelled(task)? {
                break Ok(());
            }
            if !self.is_needed(task)? {
                self.nodes.drop_task(node, task_key(task)).await;
                return self.fail(task, NOT_NEEDED).await;
            }
        };
        self.nodes.drop_task(node, task_key(task)).await;
        result
    }

    /// Whether the state machine has ended this attempt, so that its result would be rejected.
    fn is_cancelled(&self, task: &store::Task) -> io::Result<bool> {
        Ok(self.task(task.id)?.is_none_or(|current| current.attempt != task.attempt || current.node == 0))
    }

    /// Drops the attempt from its node. The attempt's end must be committed first, or another leader may still need it.
    fn drop_attempt(&self, task: &store::Task) {
        if let Some(session) = NodeSession::assigned(task.node, task.node_revision) {
            self.nodes.abandon(session, task_key(task));
        }
    }

    fn task(&self, id: i64) -> io::Result<Option<store::Task>> {
        self.leader.view()?.tasks().task(id)
    }

    fn read_input(&self, task: &store::Task) -> io::Result<Option<TaskInput>> {
        let config = self.config.get();
        // The state machine queues statistics tasks regardless of this setting, because apply must not depend on it.
        if task.kind() == TaskKind::Json && !config.compaction.json_shredding {
            return Ok(None);
        }
        TaskInput::read(self.leader.view()?.as_ref(), task, config)
    }

    fn is_new_version_recorded(&self) -> io::Result<bool> {
        was_used(self.leader.view()?.as_ref(), Feature::NewIndexVersion)
    }

    fn is_needed(&self, task: &store::Task) -> io::Result<bool> {
        Ok(self.leader.view()?.tasks().live_inputs(task)?.is_some())
    }

    /// Commits a failure, so that operators see it and the task blocks no other task during its backoff.
    async fn record_failure(&self, ticket: Ticket, cause: &AttemptError) -> Result<(), CallError> {
        let Some(task) = self.task(ticket.id)? else { return Ok(()) };
        let id = task.id;
        let attempt = task.attempt;
        let reason = cause.to_string();
        let is_final = matches!(cause, AttemptError::Failed(_));
        self.leader.propose(FailAttempt { id, attempt, reason, is_final }).await?;
        if cause.may_still_be_running() {
            self.drop_attempt(&task);
        }
        if is_compaction(ticket.kind) && ticket.failures.saturating_add(1) >= COMPACTION_ATTEMPTS {
            self.leader.propose(AbandonTask { id, attempt }).await?;
        }
        Ok(())
    }

    async fn fail(&self, task: &store::Task, reason: &str) -> Result<(), AttemptError> {
        let id = task.id;
        let attempt = task.attempt;
        let reason = reason.to_owned();
        self.leader.propose(FailTask { id, attempt, reason }).await?;
        Ok(())
    }
}

fn task_key(task: &store::Task) -> TaskKey {
    let kind = match task.kind() {
        TaskKind::Sort | TaskKind::L0Compaction | TaskKind::Merge | TaskKind::Cluster => "Compaction",
        TaskKind::Index => "Index",
        TaskKind::Text | TaskKind::Json | TaskKind::Unspecified => "Stats",
    };
    TaskKey { id: task.task_id(), kind }
}
