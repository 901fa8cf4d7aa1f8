//! Runs one attempt of a task. It gives the task to a node, polls the node until the task has ended, and commits the
//! result or the failure. Each attempt has new files.

use std::io;
use std::time::{Duration, Instant};

use roost_core::cluster::call_error::CallError;
use roost_core::error::Rejection;
use roost_core::pb::store::{self, TaskKind};
use roost_core::state::task::{AssignTask, FailAttempt, FinishTask, is_compaction};
use roost_core::state::worker::{Feature, first_uses};
use roost_core::state::{TaskCommand, TaskReply};

use super::answer::{Answer, answer};
use super::guard;
use super::queue::{Ended, Ticket};
use super::subject::Subject;
use super::time_limit::TimeLimit;
use crate::data_nodes::Turn;
use crate::data_nodes::node::{DataNode, Error, TaskName};
use crate::data_nodes::poll::{NOT_READY, Poll, Stopped};
use crate::shared::Shared;

/// Number of attempts to execute a compaction. Its segments are then free for another one.
const COMPACTION_TRIES: u32 = 3;
const NOT_NEEDED: &str = "it is no longer needed";

/// Makes one attempt, or follows that of a previous leader.
pub(super) async fn drive(shared: &Shared, ticket: Ticket) -> Ended {
    let attempt = shared.attempt(ticket).await;
    if let Err(why) = &attempt {
        tracing::warn!(id = ticket.id, kind = ?ticket.kind, %why, "an attempt of a data node's task has failed");
        if let Err(error) = shared.record(ticket, why).await {
            tracing::debug!(id = ticket.id, %error, "could not record the failure of a task");
        }
    }
    match shared.task(ticket.id) {
        Ok(None) => Ended::Gone,
        Ok(Some(_)) if attempt.is_ok() => Ended::Again,
        _ if attempt.is_err_and(|why| why.is_fault_of_task()) => Ended::Failed,
        _ => Ended::Interrupted,
    }
}

impl Shared {
    async fn attempt(&self, ticket: Ticket) -> Result<(), Stopped> {
        let id = ticket.id;
        let Some(task) = self.task(id)? else { return Ok(()) };
        if ticket.is_assigned && task.node != 0 {
            let node = self.nodes.find(task.node, task.node_revision)?.ok_or(Stopped::NodeGone)?;
            // A node reports an unknown compaction as failed. The previous leader may have died before it sent it.
            return self.follow(&task, &node, is_compaction(task.kind())).await;
        }
        let Some(subject) = self.subject(&task)? else {
            self.fail(&task, NOT_NEEDED).await?;
            self.abandon(&task);
            return Ok(());
        };
        let slots = subject.slots(&task);
        let failed_on = self.leader.view()?.tasks().failure_of_task(&task)?.map_or(0, |failure| failure.node);
        let turn = Turn { place: ticket.place(), collection_id: task.collection_id, id, failed_on };
        let node = self.nodes.take(turn, slots).await;
        let assign = AssignTask { id, node: node.id, node_revision: node.revision, logs: subject.logs(&task) };
        let given = self.propose(TaskCommand::Assign(assign)).await?;
        self.abandon(&task);
        let TaskReply::Assigned { attempt } = given else { return Ok(()) };
        // Read again, because the segment may have changed while the task waited for a node. A later attempt is that of
        // the next leader.
        let Some(task) = self.task(id)?.filter(|task| task.attempt == attempt) else { return Ok(()) };
        let Some(subject) = self.subject(&task)? else { return self.fail(&task, NOT_NEEDED).await };
        if let Some(harm) = guard::harm(&subject, task.kind()) {
            return Err(Stopped::Failed(harm.to_owned()));
        }
        if guard::uses_new_version(&subject, task.kind()) && !self.has_used_new_version()? {
            self.propose(TaskCommand::UseNewIndexVersion).await?;
        }
        let order = subject.order(&task, slots, &self.cluster.name, &subject.config.object_storage);
        node.create(&order, &name(&task)).await?;
        self.follow(&task, &node, false).await
    }

    /// Polls a node until it has finished the task. If the task may be unknown there, a failure is not final.
    async fn follow(&self, task: &store::Task, node: &DataNode, may_be_unknown: bool) -> Result<(), Stopped> {
        let mut poll = Poll::new(&self.nodes, node, name(task));
        let used = Duration::from_millis(self.leader.view()?.clock_ms()?.saturating_sub(task.given_ms));
        let began = Instant::now();
        loop {
            let response = poll.next().await?;
            if let Some(status) = response.status.as_ref().filter(|status| status.code == NOT_READY) {
                self.nodes.drop_task(node, name(task)).await;
                return Err(Error::Refused(node.id, status.code, status.reason.clone()).into());
            }
            let limit = TimeLimit::new(&self.config.get().compaction, task.attempt, used + began.elapsed());
            match answer(task, response) {
                Answer::Running if limit.is_exceeded() => {
                    self.nodes.drop_task(node, name(task)).await;
                    return Err(limit.failure());
                }
                Answer::Running => {}
                Answer::Finished(made) => {
                    let finish = FinishTask { id: task.id, attempt: task.attempt, made };
                    let reply = self.propose(TaskCommand::Finish(finish)).await?;
                    if reply == TaskReply::Outdated {
                        tracing::info!(id = task.id, "segments have changed during a data node's task");
                    }
                    self.nodes.drop_task(node, name(task)).await;
                    return Ok(());
                }
                Answer::Failed(reason) if !may_be_unknown => {
                    self.nodes.drop_task(node, name(task)).await;
                    return Err(Stopped::Failed(reason));
                }
                Answer::Failed(reason) | Answer::Retry(reason) => {
                    self.nodes.drop_task(node, name(task)).await;
                    return Err(Stopped::Retry(reason));
                }
            }
            if self.is_cancelled(task)? {
                self.nodes.drop_task(node, name(task)).await;
                return Ok(());
            }
            if !self.is_wanted(task)? {
                self.nodes.drop_task(node, name(task)).await;
                return self.fail(task, NOT_NEEDED).await;
            }
        }
    }

    /// Whether the log has ended this attempt, so that its result would be rejected.
    fn is_cancelled(&self, task: &store::Task) -> io::Result<bool> {
        Ok(self.task(task.id)?.is_none_or(|now| now.attempt != task.attempt || now.node == 0))
    }

    /// Deletes the attempt that this row names on its node. The log must have ended it, or another leader may need it.
    fn abandon(&self, task: &store::Task) {
        self.nodes.abandon(task.node, task.node_revision, name(task));
    }

    fn task(&self, id: i64) -> io::Result<Option<store::Task>> {
        self.leader.view()?.tasks().task(id)
    }

    /// Returns `None` if the task is not needed.
    fn subject(&self, task: &store::Task) -> io::Result<Option<Subject>> {
        let config = self.config.get();
        // The log queues statistics whatever the settings say, because it must not depend on them.
        if task.kind() == TaskKind::Json && !config.compaction.json_shredding {
            return Ok(None);
        }
        Subject::read(self.leader.view()?.as_ref(), task, config)
    }

    fn has_used_new_version(&self) -> io::Result<bool> {
        let uses = first_uses(self.leader.view()?.as_ref())?;
        Ok(uses.iter().any(|(name, _)| name == Feature::NewIndexVersion.name()))
    }

    fn is_wanted(&self, task: &store::Task) -> io::Result<bool> {
        Ok(self.leader.view()?.tasks().wanted(task)?.is_some())
    }

    /// Commits a failure, so that operators see it and the task holds back no other one during its pause.
    async fn record(&self, ticket: Ticket, why: &Stopped) -> Result<(), CallError> {
        let Some(task) = self.task(ticket.id)? else { return Ok(()) };
        let (id, attempt) = (task.id, task.attempt);
        let reason = why.to_string();
        let is_final = matches!(why, Stopped::Failed(_));
        let failed = FailAttempt { id, attempt, reason: reason.clone(), is_final };
        match self.propose(TaskCommand::FailAttempt(failed)).await {
            // The cluster is being upgraded. These commands do the same without counting the failure.
            Err(CallError::Rejected(Rejection::NotSupported { .. })) if ticket.kind == TaskKind::Sort => {
                self.propose(TaskCommand::GiveUp { id, attempt }).await?;
            }
            Err(CallError::Rejected(Rejection::NotSupported { .. })) if is_final => {
                self.propose(TaskCommand::Fail { id, attempt, reason }).await?;
            }
            Ok(_) | Err(CallError::Rejected(Rejection::NotSupported { .. })) => {}
            Err(error) => return Err(error),
        }
        if why.may_leave_task() {
            self.abandon(&task);
        }
        if is_compaction(ticket.kind) && ticket.failures.saturating_add(1) >= COMPACTION_TRIES {
            self.propose(TaskCommand::GiveUp { id, attempt }).await?;
        }
        Ok(())
    }

    async fn fail(&self, task: &store::Task, reason: &str) -> Result<(), Stopped> {
        let (id, attempt, reason) = (task.id, task.attempt, reason.to_owned());
        self.propose(TaskCommand::Fail { id, attempt, reason }).await?;
        Ok(())
    }
}

fn name(task: &store::Task) -> TaskName {
    let kind = match task.kind() {
        TaskKind::Sort | TaskKind::L0Compaction | TaskKind::Merge | TaskKind::Cluster => "Compaction",
        TaskKind::Index => "Index",
        TaskKind::Text | TaskKind::Json | TaskKind::Unspecified => "Stats",
    };
    TaskName { id: task.task_id(), kind }
}
