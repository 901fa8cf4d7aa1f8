//! Runs one task. It gives the task to a node, polls the node until the task has ended, and commits the result. Failed
//! tasks are retried as new attempts with new files.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use roost_core::cluster::call_error::CallError;
use roost_core::cluster::proposer::Proposer;
use roost_core::cluster::replica::Replica;
use roost_core::config::{ObjectStorage, Quota};
use roost_core::error::Rejection;
use roost_core::pb::store::{self, WorkKind};
use roost_core::process::backoff::Backoff;
use roost_core::state::build::{AssignWork, FinishWork, place_of};
use roost_core::state::{BuildCommand, BuildReply, Command, Reply, View};

use super::answer::{Answer, answer};
use super::node::{DataNode, TaskName};
use super::nodes::DataNodes;
use super::poll::{Poll, Stopped};
use super::subject::Subject;

/// Pause before a failed task is given to a node again; doubles from the first to the second.
const WORK_RETRY_MIN: Duration = Duration::from_millis(200);
const WORK_RETRY_MAX: Duration = Duration::from_secs(60);
/// Number of attempts to execute a compaction. Its segments are then free for another one. After as many attempts, a
/// sort lets other works go first.
const COMPACTION_TRIES: u32 = 3;

/// Resources that all tasks of one leader term share.
pub(crate) struct Shared {
    pub(crate) replica: Arc<dyn Replica>,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) nodes: Arc<DataNodes>,
    /// The cluster's name in Milvus.
    pub(crate) cluster: String,
    pub(crate) storage: Arc<ObjectStorage>,
    pub(crate) quota: Arc<Quota>,
    pub(crate) term: u64,
}

/// Returns when the task has ended, or must wait for another one. `given` means that a previous leader has given the
/// task to a node.
pub(super) async fn drive(shared: &Shared, id: i64, given: bool) {
    let (mut backoff, mut given, mut tries) = (Backoff::new(WORK_RETRY_MIN, WORK_RETRY_MAX), given, 0_u32);
    while let Err(why) = shared.attempt(id, given).await {
        tries = tries.saturating_add(1);
        if tries >= COMPACTION_TRIES && shared.give_up(id).await {
            tracing::warn!(id, %why, "no data node has finished a compaction");
            return;
        }
        let pause = backoff.pause();
        tracing::info!(id, %why, ?pause, "retrying a data node's task");
        given = false;
        tokio::time::sleep(pause).await;
    }
}

impl Shared {
    async fn attempt(&self, id: i64, given: bool) -> Result<(), Stopped> {
        let Some(work) = self.work(id)? else { return Ok(()) };
        if given {
            let node = self.nodes.find(work.node, work.node_revision)?.ok_or(Stopped::NodeGone)?;
            // A node reports an unknown compaction as failed. The previous leader may have died before it sent it.
            let may_be_unknown = matches!(work.kind(), WorkKind::Deletes | WorkKind::Merge | WorkKind::Cluster);
            return self.follow(&work, &node, may_be_unknown).await;
        }
        let Some(subject) = self.subject(&work)? else { return self.fail(&work, "it is no longer needed").await };
        let room = subject.room(&work);
        let node = self.nodes.take((place_of(work.kind()).into(), id), room).await;
        let give = AssignWork { id, node: node.id, node_revision: node.revision, logs: subject.logs(&work) };
        let BuildReply::Given { attempt } = self.propose(BuildCommand::Give(give)).await? else { return Ok(()) };
        // Read again, because the segment may have changed while the task waited for a node. A later attempt is that of
        // the next leader.
        let Some(work) = self.work(id)?.filter(|work| work.attempt == attempt) else { return Ok(()) };
        let Some(subject) = self.subject(&work)? else { return self.fail(&work, "it is no longer needed").await };
        node.create(&subject.order(&work, room, &self.cluster, &self.storage), &name(&work)).await?;
        self.follow(&work, &node, false).await
    }

    /// Polls a node until it has finished the task. If the task may be unknown there, a failure is not final.
    async fn follow(&self, work: &store::Work, node: &DataNode, may_be_unknown: bool) -> Result<(), Stopped> {
        let mut poll = Poll::new(&self.nodes, node, name(work));
        loop {
            match answer(work, poll.next().await?) {
                Answer::Running => {}
                Answer::Finished(made) => {
                    let finish = FinishWork { id: work.id, attempt: work.attempt, made };
                    let reply = self.propose(BuildCommand::Finish(finish)).await?;
                    if reply == BuildReply::Outdated {
                        tracing::info!(id = work.id, "segments have changed during a data node's task");
                    }
                    node.drop_task(&name(work)).await;
                    return Ok(());
                }
                Answer::Failed(reason) if !may_be_unknown => {
                    node.drop_task(&name(work)).await;
                    tracing::warn!(id = work.id, node = node.id, reason, "data node failed a task");
                    self.fail(work, &reason).await?;
                    // Mandatory tasks remain in the state after a failure.
                    return match self.work(work.id)? {
                        Some(_) => Err(Stopped::Retry(reason)),
                        None => Ok(()),
                    };
                }
                Answer::Failed(reason) | Answer::Retry(reason) => {
                    node.drop_task(&name(work)).await;
                    return Err(Stopped::Retry(reason));
                }
            }
            if !self.is_wanted(work)? {
                node.drop_task(&name(work)).await;
                return self.fail(work, "it is no longer needed").await;
            }
        }
    }

    fn work(&self, id: i64) -> io::Result<Option<store::Work>> {
        View::new(self.replica.view()?.as_ref()).builds().work(id)
    }

    fn subject(&self, work: &store::Work) -> io::Result<Option<Subject>> {
        Subject::read(self.replica.view()?.as_ref(), work)
    }

    fn is_wanted(&self, work: &store::Work) -> io::Result<bool> {
        Ok(View::new(self.replica.view()?.as_ref()).builds().wanted(work)?.is_some())
    }

    /// Ends a compaction that has failed several times. Returns false for other tasks, which are required. A sort
    /// returns to the queue, because deletes wait for the sorts that nodes have.
    async fn give_up(&self, id: i64) -> bool {
        let Ok(Some(work)) = self.work(id) else { return false };
        let is_required = match work.kind() {
            WorkKind::Deletes | WorkKind::Merge | WorkKind::Cluster => false,
            WorkKind::Sort => true,
            WorkKind::Index | WorkKind::Text | WorkKind::Json | WorkKind::Unspecified => return false,
        };
        self.propose(BuildCommand::GiveUp { id, attempt: work.attempt }).await.is_ok() && !is_required
    }

    async fn fail(&self, work: &store::Work, reason: &str) -> Result<(), Stopped> {
        let (id, attempt, reason) = (work.id, work.attempt, reason.to_owned());
        self.propose(BuildCommand::Fail { id, attempt, reason }).await?;
        Ok(())
    }

    pub(super) async fn propose(&self, command: BuildCommand) -> Result<BuildReply, CallError> {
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
