//! Runs one attempt of a task. It gives the task to a node, polls the node until the task has ended, and commits the
//! result or the failure. Each attempt has new files.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use roost_core::cluster::call_error::CallError;
use roost_core::cluster::proposer::Proposer;
use roost_core::cluster::replica::Replica;
use roost_core::config::{Compaction, ObjectStorage, Quota};
use roost_core::error::Rejection;
use roost_core::pb::store::{self, WorkKind};
use roost_core::state::task::{AssignWork, FailAttempt, FinishWork, is_compaction};
use roost_core::state::{BuildCommand, BuildReply, Command, Reply, View};

use super::answer::{Answer, answer};
use super::queue::{Ended, Ticket};
use super::subject::Subject;
use super::time_limit::TimeLimit;
use crate::data_nodes::node::{DataNode, Error, TaskName};
use crate::data_nodes::poll::{NOT_READY, Poll, Stopped};
use crate::data_nodes::{DataNodes, Turn};

/// Number of attempts to execute a compaction. Its segments are then free for another one.
const COMPACTION_TRIES: u32 = 3;
const NOT_NEEDED: &str = "it is no longer needed";

/// Resources that all tasks of one leader term share.
pub(crate) struct Shared {
    pub(crate) replica: Arc<dyn Replica>,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) nodes: Arc<DataNodes>,
    /// The cluster's name in Milvus.
    pub(crate) cluster: String,
    pub(crate) storage: Arc<ObjectStorage>,
    pub(crate) quota: Arc<Quota>,
    pub(crate) settings: Compaction,
    pub(crate) term: u64,
}

/// Makes one attempt, or follows that of a previous leader.
pub(super) async fn drive(shared: &Shared, ticket: Ticket) -> Ended {
    let attempt = shared.attempt(ticket).await;
    if let Err(why) = &attempt {
        tracing::warn!(id = ticket.id, kind = ?ticket.kind, %why, "an attempt of a data node's task has failed");
        if let Err(error) = shared.record(ticket, why).await {
            tracing::debug!(id = ticket.id, %error, "could not record the failure of a task");
        }
    }
    match shared.work(ticket.id) {
        Ok(None) => Ended::Gone,
        Ok(Some(_)) if attempt.is_ok() => Ended::Again,
        _ if attempt.is_err_and(|why| why.is_fault_of_task()) => Ended::Failed,
        _ => Ended::Interrupted,
    }
}

impl Shared {
    async fn attempt(&self, ticket: Ticket) -> Result<(), Stopped> {
        let id = ticket.id;
        let Some(work) = self.work(id)? else { return Ok(()) };
        if ticket.is_given && work.node != 0 {
            let node = self.nodes.find(work.node, work.node_revision)?.ok_or(Stopped::NodeGone)?;
            // A node reports an unknown compaction as failed. The previous leader may have died before it sent it.
            return self.follow(&work, &node, is_compaction(work.kind())).await;
        }
        let Some(subject) = self.subject(&work)? else {
            self.fail(&work, NOT_NEEDED).await?;
            self.abandon(&work);
            return Ok(());
        };
        let room = subject.room(&work);
        let node = self.nodes.take(Turn { place: ticket.place(), collection_id: work.collection_id, id }, room).await;
        let give = AssignWork { id, node: node.id, node_revision: node.revision, logs: subject.logs(&work) };
        let given = self.propose(BuildCommand::Give(give)).await?;
        self.abandon(&work);
        let BuildReply::Given { attempt } = given else { return Ok(()) };
        // Read again, because the segment may have changed while the task waited for a node. A later attempt is that of
        // the next leader.
        let Some(work) = self.work(id)?.filter(|work| work.attempt == attempt) else { return Ok(()) };
        let Some(subject) = self.subject(&work)? else { return self.fail(&work, NOT_NEEDED).await };
        // The node would find no keys in these segments, and their deletes would be lost.
        if work.kind() == WorkKind::Deletes && subject.has_v3() {
            return Err(Stopped::Failed("the deletes concern a segment of storage V3".to_owned()));
        }
        node.create(&subject.order(&work, room, &self.cluster, &self.storage), &name(&work)).await?;
        self.follow(&work, &node, false).await
    }

    /// Polls a node until it has finished the task. If the task may be unknown there, a failure is not final.
    async fn follow(&self, work: &store::Work, node: &DataNode, may_be_unknown: bool) -> Result<(), Stopped> {
        let mut poll = Poll::new(&self.nodes, node, name(work));
        let limit = self.time_limit(work)?;
        loop {
            let response = poll.next().await?;
            if let Some(status) = response.status.as_ref().filter(|status| status.code == NOT_READY) {
                self.nodes.drop_task(node, name(work)).await;
                return Err(Error::Refused(node.id, status.code, status.reason.clone()).into());
            }
            match answer(work, response) {
                Answer::Running if limit.is_exceeded() => {
                    self.nodes.drop_task(node, name(work)).await;
                    return Err(limit.failure());
                }
                Answer::Running => {}
                Answer::Finished(made) => {
                    let finish = FinishWork { id: work.id, attempt: work.attempt, made };
                    let reply = self.propose(BuildCommand::Finish(finish)).await?;
                    if reply == BuildReply::Outdated {
                        tracing::info!(id = work.id, "segments have changed during a data node's task");
                    }
                    self.nodes.drop_task(node, name(work)).await;
                    return Ok(());
                }
                Answer::Failed(reason) if !may_be_unknown => {
                    self.nodes.drop_task(node, name(work)).await;
                    return Err(Stopped::Failed(reason));
                }
                Answer::Failed(reason) | Answer::Retry(reason) => {
                    self.nodes.drop_task(node, name(work)).await;
                    return Err(Stopped::Retry(reason));
                }
            }
            if self.is_cancelled(work)? {
                self.nodes.drop_task(node, name(work)).await;
                return Ok(());
            }
            if !self.is_wanted(work)? {
                self.nodes.drop_task(node, name(work)).await;
                return self.fail(work, NOT_NEEDED).await;
            }
        }
    }

    fn time_limit(&self, work: &store::Work) -> io::Result<TimeLimit> {
        let used_ms = View::new(self.replica.view()?.as_ref()).clock_ms()?.saturating_sub(work.given_ms);
        Ok(TimeLimit::new(&self.settings, work.attempt, Duration::from_millis(used_ms)))
    }

    /// Whether the log has ended this attempt, so that its result would be rejected.
    fn is_cancelled(&self, work: &store::Work) -> io::Result<bool> {
        Ok(self.work(work.id)?.is_none_or(|now| now.attempt != work.attempt || now.node == 0))
    }

    /// Deletes the attempt that this row names on its node. The log must have ended it, or another leader may need it.
    fn abandon(&self, work: &store::Work) {
        self.nodes.abandon(work.node, work.node_revision, name(work));
    }

    fn work(&self, id: i64) -> io::Result<Option<store::Work>> {
        View::new(self.replica.view()?.as_ref()).builds().work(id)
    }

    /// Returns `None` if the task is not needed.
    fn subject(&self, work: &store::Work) -> io::Result<Option<Subject>> {
        // The log queues statistics whatever the settings say, because it must not depend on them.
        if work.kind() == WorkKind::Json && !self.settings.json_shredding {
            return Ok(None);
        }
        Subject::read(self.replica.view()?.as_ref(), work)
    }

    fn is_wanted(&self, work: &store::Work) -> io::Result<bool> {
        Ok(View::new(self.replica.view()?.as_ref()).builds().wanted(work)?.is_some())
    }

    /// Commits a failure, so that operators see it and the task holds back no other one during its pause.
    async fn record(&self, ticket: Ticket, why: &Stopped) -> Result<(), CallError> {
        let Some(work) = self.work(ticket.id)? else { return Ok(()) };
        let (id, attempt) = (work.id, work.attempt);
        let reason = why.to_string();
        let is_final = matches!(why, Stopped::Failed(_));
        let failed = FailAttempt { id, attempt, reason: reason.clone(), is_final };
        match self.propose(BuildCommand::FailAttempt(failed)).await {
            // The cluster is being upgraded. These commands do the same without counting the failure.
            Err(CallError::Rejected(Rejection::NotSupported { .. })) if ticket.kind == WorkKind::Sort => {
                self.propose(BuildCommand::GiveUp { id, attempt }).await?;
            }
            Err(CallError::Rejected(Rejection::NotSupported { .. })) if is_final => {
                self.propose(BuildCommand::Fail { id, attempt, reason }).await?;
            }
            Ok(_) | Err(CallError::Rejected(Rejection::NotSupported { .. })) => {}
            Err(error) => return Err(error),
        }
        if why.may_leave_task() {
            self.abandon(&work);
        }
        if is_compaction(ticket.kind) && ticket.failures.saturating_add(1) >= COMPACTION_TRIES {
            self.propose(BuildCommand::GiveUp { id, attempt }).await?;
        }
        Ok(())
    }

    async fn fail(&self, work: &store::Work, reason: &str) -> Result<(), Stopped> {
        let (id, attempt, reason) = (work.id, work.attempt, reason.to_owned());
        self.propose(BuildCommand::Fail { id, attempt, reason }).await?;
        Ok(())
    }

    /// Reads on a thread that may block.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&View<'_>) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let replica = self.replica.clone();
        let reading = tokio::task::spawn_blocking(move || {
            let view = replica.view()?;
            read(&View::new(view.as_ref()))
        });
        reading.await.map_err(io::Error::other)?
    }

    pub(crate) async fn propose(&self, command: BuildCommand) -> Result<BuildReply, CallError> {
        match self.proposer.propose_internal(self.term, Command::Build(command)).await? {
            Reply::Build(reply) => Ok(reply),
            other => {
                tracing::error!(?other, "unexpected reply to a build command");
                Err(Rejection::Internal { detail: "unexpected reply of the state machine".into() }.into())
            }
        }
    }
}

fn name(work: &store::Work) -> TaskName {
    let kind = match work.kind() {
        WorkKind::Sort | WorkKind::Deletes | WorkKind::Merge | WorkKind::Cluster => "Compaction",
        WorkKind::Index => "Index",
        WorkKind::Text | WorkKind::Json | WorkKind::Unspecified => "Stats",
    };
    TaskName { id: work.task_id(), kind }
}
