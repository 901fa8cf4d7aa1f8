//! Has data nodes copy the files of restores. Every attempt starts from the committed state, so a new leader polls the
//! nodes that have tasks, and gives lost tasks to a node again.

use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::future::{AbortHandle, abortable};
use futures::stream::{self, FuturesUnordered};
use roost_core::cluster::replica::Change;
use roost_core::pb::store::{self, RestoreStage, TaskKind};
use roost_core::process::backoff::Backoff;
use roost_core::state::Event;
use roost_core::state::collection_snapshot::{AssignCopy, SnapshotCommand, SnapshotReply, SnapshotView};
use roost_core::state::task::place_of;

use super::order::{SLOTS, Subject};
use super::propose;
use crate::data_nodes::node::{DataNode, TaskName};
use crate::data_nodes::poll::{Poll, Stopped};
use crate::data_nodes::{DataNodes, Turn};
use crate::limits;
use crate::shared::Shared;
use crate::task::time_limit::TimeLimit;

/// Tasks of one job that wait for a node or run at the same time.
const TASKS_AT_ONCE: usize = 64;
/// Pause before a task is given to a node again; doubles from the first to the second.
const AGAIN_MIN: Duration = Duration::from_millis(200);
const AGAIN_MAX: Duration = Duration::from_secs(10);
/// The job fails when nodes have failed one of its tasks so often. A single failure may be one of the object store.
const FAULTS_MAX: u32 = 3;

/// Executes the tasks of each job for as long as it is copying.
pub(super) async fn run(shared: &Shared) {
    let mut changes = shared.leader.changes();
    let (mut running, mut handles) = (FuturesUnordered::new(), BTreeMap::<i64, AbortHandle>::new());
    let mut is_stale = true;
    loop {
        if is_stale {
            let jobs = match shared.leader.read(|view| copying(SnapshotView::new(view.as_ref()))).await {
                Ok(jobs) => jobs,
                Err(error) => {
                    tracing::error!(%error, "could not read the restores");
                    tokio::time::sleep(limits::TASKS_RETRY).await;
                    continue;
                }
            };
            handles.iter().filter(|(id, _)| !jobs.contains_key(id)).for_each(|(_, handle)| handle.abort());
            handles.retain(|id, _| jobs.contains_key(id));
            for (id, tasks) in jobs {
                handles.entry(id).or_insert_with(|| {
                    let (job, handle) = abortable(execute(shared, id, tasks));
                    running.push(job);
                    handle
                });
            }
        }
        is_stale = tokio::select! {
            change = changes.next() => concerns(&change),
            Some(_) = running.next() => false,
        };
    }
}

fn concerns(change: &Change) -> bool {
    change.may_include(|event| matches!(event, Event::CollectionSnapshotsChanged { .. }))
}

/// Returns the jobs that are copying, each with its number of tasks.
fn copying(snapshots: SnapshotView<'_>) -> io::Result<BTreeMap<i64, u64>> {
    let jobs = snapshots.jobs(None, usize::MAX)?.into_iter();
    Ok(jobs.filter(|job| job.stage() == RestoreStage::Copying).map(|job| (job.id, job.tasks)).collect())
}

async fn execute(shared: &Shared, job: i64, tasks: u64) {
    let one = |number| Task { shared, job, number }.execute();
    stream::iter(0..tasks).for_each_concurrent(TASKS_AT_ONCE, one).await;
}

struct Task<'s> {
    shared: &'s Shared,
    job: i64,
    number: u64,
}

/// Deletes an attempt on its node when the leader stops following it, also because its job has ended.
struct Followed<'n> {
    nodes: &'n DataNodes,
    node: &'n DataNode,
    name: TaskName,
}

impl Drop for Followed<'_> {
    fn drop(&mut self) {
        self.nodes.abandon(self.node.id, self.node.revision, self.name);
    }
}

impl Task<'_> {
    /// Returns when the task is finished, or its job has stopped copying.
    async fn execute(self) {
        let (mut backoff, mut faults) = (Backoff::new(AGAIN_MIN, AGAIN_MAX), 0);
        // A former leader may have given the task to a node.
        let mut outcome = self.resume().await;
        while let Err(why) = outcome {
            faults += u32::from(matches!(why, Stopped::Failed(_)) || is_refusal(&why));
            let pause = backoff.pause();
            tracing::info!(job = self.job, task = self.number, %why, faults, "a task of a restore has failed");
            tokio::time::sleep(pause).await;
            outcome = if faults < FAULTS_MAX { self.attempt().await } else { self.fail(why).await };
        }
    }

    async fn fail(&self, why: Stopped) -> Result<(), Stopped> {
        let command = SnapshotCommand::Fail { job: self.job, reason: why.to_string() };
        propose(self.shared, command).await.map(drop).map_err(|_| why)
    }

    /// Returns `None` if nothing is left to do.
    fn read(&self) -> io::Result<Option<Subject>> {
        let view = self.shared.leader.view()?;
        let snapshots = SnapshotView::new(view.as_ref());
        let job = snapshots.job(self.job)?.filter(|job| job.stage() == RestoreStage::Copying);
        let task = snapshots.task(self.job, self.number)?.filter(|task| !task.done);
        let Some((job, task)) = job.zip(task) else { return Ok(None) };
        let sources = task.copies.iter().map(|made| snapshots.source(&job, &task, made.source));
        let sources = sources.collect::<io::Result<_>>()?;
        Ok(Some(Subject { job_id: job.id, task, sources }))
    }

    async fn resume(&self) -> Result<(), Stopped> {
        let Some(subject) = self.read()? else { return Ok(()) };
        if subject.task.node == 0 {
            return self.attempt().await;
        }
        let node = self.shared.nodes.find(subject.task.node, subject.task.node_revision)?.ok_or(Stopped::NodeGone)?;
        self.follow(&subject, &Followed { nodes: &self.shared.nodes, node: &node, name: subject.name() }).await
    }

    async fn attempt(&self) -> Result<(), Stopped> {
        let Some(Subject { task, .. }) = self.read()? else { return Ok(()) };
        let turn =
            Turn { place: place_of(TaskKind::Index), collection_id: self.job, id: task.id, failed_on: task.node };
        let node = self.shared.nodes.take(turn, SLOTS).await;
        let assign = AssignCopy { job: self.job, task: self.number, node: node.id, node_revision: node.revision };
        propose(self.shared, SnapshotCommand::Assign(assign)).await?;
        let Some(subject) = self.read()? else { return Ok(()) };
        // A node fails a task without segments.
        if subject.sources.is_empty() {
            return self.finish(&subject.task).await;
        }
        let followed = Followed { nodes: &self.shared.nodes, node: &node, name: subject.name() };
        let order = subject.order(&self.shared.cluster.name, &self.shared.config.get().object_storage);
        node.create(&order, &followed.name).await?;
        self.follow(&subject, &followed).await
    }

    /// Polls a node until it has finished the attempt.
    async fn follow(&self, subject: &Subject, followed: &Followed<'_>) -> Result<(), Stopped> {
        let (mut poll, began) = (Poll::new(followed.nodes, followed.node, followed.name), Instant::now());
        while !subject.is_copied(poll.next().await?)? {
            let limit = TimeLimit::new(&self.shared.config.get().compaction, subject.task.attempt, began.elapsed());
            if limit.is_exceeded() {
                return Err(limit.failure());
            }
        }
        self.finish(&subject.task).await
    }

    async fn finish(&self, task: &store::RestoreTask) -> Result<(), Stopped> {
        let command = SnapshotCommand::Finish { job: self.job, task: self.number, attempt: task.attempt };
        match propose(self.shared, command).await? {
            // An assignment whose outcome was unknown may have replaced this attempt.
            SnapshotReply::Gone => Err(Stopped::Retry("the attempt no longer counts".to_owned())),
            _ => Ok(()),
        }
    }
}

/// Whether a node that is ready has not taken the task. One of Milvus 2.6 does not know its kind.
fn is_refusal(why: &Stopped) -> bool {
    matches!(why, Stopped::Node(_)) && why.is_fault_of_task()
}
