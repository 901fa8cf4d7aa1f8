//! Runs the copies and trims of restore jobs on data nodes. Every attempt starts from the committed state, so a new
//! leader resumes polling assigned tasks and reassigns lost ones.

use std::io;
use std::time::Instant;

use futures::{StreamExt, stream};
use roost_cluster::call_error::CallError;
use roost_platform::objects::copier::CopyError;
use roost_platform::process::backoff::Backoff;
use roost_state_machine::pb::store::{self, RestoreStage, TaskKind};
use roost_state_machine::state::data::collection_snapshot::{
    AssignCopy, AssignTrim, FailSnapshotJob, FinishCopy, FinishTrim, LEADER_NODE, SnapshotOutcome, SnapshotView,
};
use roost_state_machine::state::data::task::kind_rank;
use roost_state_machine::state::{Apply, Command};
use tokio::sync::Semaphore;

use super::attempts::{BACKOFF_MAX, BACKOFF_MIN, retry_or_fail};
use super::leader_copy;
use super::request::{CopySpec, SLOTS, finished_payload};
use super::trim::TrimSpec;
use crate::admission;
use crate::context::TermContext;
use crate::data_nodes::node::{DataNode, NodeSession, TaskKey};
use crate::data_nodes::poll::{AttemptError, TaskPoller};
use crate::data_nodes::{DataNodes, QueueTicket};
use crate::task::time_limit;

/// Maximum number of queued or running tasks per job.
const CONCURRENT_TASKS_MAX: usize = 64;
/// The job fails after this many failures of one task. A single failure may be a transient object store error.
const FAULTS_MAX: u32 = 3;

pub(super) async fn run_job(ctx: &TermContext, job: i64, task_count: u64, slots: &Semaphore) {
    let admit =
        |_| async { admission::admit(ctx, job).await?.map_or(Ok(()), |reason| Err(CopyError::Permanent(reason))) };
    // The check does not wait for the copies of other jobs.
    if retry_or_fail(ctx, job, &Semaphore::new(1), admit).await.is_none() {
        return;
    }
    let run_task = |number| async move {
        if !leader_copy::run(ctx, job, number, slots).await {
            CopyTask { ctx, job, number }.execute().await;
        }
    };
    stream::iter(0..task_count).for_each_concurrent(CONCURRENT_TASKS_MAX, run_task).await;
}

struct CopyTask<'s> {
    ctx: &'s TermContext,
    job: i64,
    number: u64,
}

/// Drops an attempt on its data node when the leader stops polling it, including when the job has ended.
struct AttemptGuard<'n> {
    nodes: &'n DataNodes,
    node: &'n DataNode,
    key: TaskKey,
}

impl Drop for AttemptGuard<'_> {
    fn drop(&mut self) {
        self.nodes.abandon(self.node.session(), self.key);
    }
}

impl CopyTask<'_> {
    /// Returns when the task is finished, or its job has stopped copying.
    async fn execute(self) {
        let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
        let mut faults = 0;
        // A previous leader may already have assigned the task.
        let mut outcome = self.resume().await;
        while let Err(reason) = outcome {
            faults += u32::from(matches!(reason, AttemptError::Failed(_)) || is_rejected_by_node(&reason));
            let delay = backoff.next_delay();
            tracing::info!(job = self.job, task = self.number, %reason, faults, "a task of a restore has failed");
            tokio::time::sleep(delay).await;
            outcome = if faults < FAULTS_MAX { self.attempt().await } else { self.fail(reason).await };
        }
    }

    async fn fail(&self, reason: AttemptError) -> Result<(), AttemptError> {
        let trim = self.read_spec()?.and_then(|spec| spec.trim);
        let text = trim.map_or_else(|| reason.to_string(), |trim| trim.explain(&reason.to_string()));
        let command = FailSnapshotJob { job: self.job, reason: text };
        self.ctx.leader.propose(command).await.map(drop).map_err(|_| reason)
    }

    /// Returns `None` if nothing is left to do.
    fn read_spec(&self) -> io::Result<Option<CopySpec>> {
        let view = self.ctx.leader.view()?;
        let snapshots = SnapshotView::new(view.as_ref());
        let job = snapshots.job(self.job)?.filter(|job| job.stage() == RestoreStage::Copying);
        let task = snapshots.task(self.job, self.number)?.filter(|task| !task.done);
        let Some((job, task)) = job.zip(task) else { return Ok(None) };
        let sources = task.copies.iter().map(|copy| snapshots.source(&job, &task, copy.source));
        let sources = sources.collect::<io::Result<_>>()?;
        let trim = TrimSpec::read(&view, &job, &task)?;
        Ok(Some(CopySpec { job_id: job.id, task, sources, trim }))
    }

    async fn resume(&self) -> Result<(), AttemptError> {
        let Some(spec) = self.read_spec()? else { return Ok(()) };
        let session = NodeSession::assigned(spec.task.node, spec.task.node_revision);
        let Some(session) = session.filter(|session| session.id != LEADER_NODE) else {
            return self.attempt().await;
        };
        let node = self.ctx.nodes.find(session)?.ok_or(AttemptError::NodeGone)?;
        self.wait_for_copy(&spec, &AttemptGuard { nodes: &self.ctx.nodes, node: &node, key: spec.key() }).await
    }

    async fn attempt(&self) -> Result<(), AttemptError> {
        let Some(CopySpec { task, trim, .. }) = self.read_spec()? else { return Ok(()) };
        let ticket = QueueTicket {
            priority: kind_rank(TaskKind::Index),
            collection_id: self.job,
            task_id: task.id,
            failed_on: NodeSession::assigned(task.node, task.node_revision).map(|session| session.id),
        };
        let node = self.ctx.nodes.acquire(ticket, SLOTS).await;
        self.assign(&node, trim.is_some()).await?;
        let Some(spec) = self.read_spec()? else { return Ok(()) };
        // A data node would fail a task that has no segments.
        if spec.sources.is_empty() {
            return self.finish(self.finish_copy(&spec.task)).await;
        }
        let guard = AttemptGuard { nodes: &self.ctx.nodes, node: &node, key: spec.key() };
        let request = spec.to_request(&self.ctx.cluster.name, &self.ctx.config.get().object_storage);
        node.create_task(&request, &guard.key).await?;
        self.wait_for_copy(&spec, &guard).await
    }

    async fn assign(&self, node: &DataNode, is_trim: bool) -> Result<SnapshotOutcome, CallError> {
        let job = self.job;
        let task = self.number;
        let NodeSession { id: node, revision: node_revision } = node.session();
        if is_trim {
            self.ctx.leader.propose(AssignTrim { job, task, node, node_revision }).await
        } else {
            self.ctx.leader.propose(AssignCopy { job, task, node, node_revision }).await
        }
    }

    /// Polls a node until it has finished the attempt.
    async fn wait_for_copy(&self, spec: &CopySpec, guard: &AttemptGuard<'_>) -> Result<(), AttemptError> {
        let mut poller = TaskPoller::new(guard.nodes, guard.node, guard.key);
        let started = Instant::now();
        let payload = loop {
            if let Some(payload) = finished_payload(poller.next().await?)? {
                break payload;
            }
            time_limit::check(&self.ctx.config.get().compaction, spec.task.attempt, started.elapsed())?;
        };
        if let Some(trim) = &spec.trim {
            let output = trim.parse_output(&payload).map_err(AttemptError::Failed)?;
            return self.finish(FinishTrim { finish: self.finish_copy(&spec.task), output }).await;
        }
        spec.verify_result(&payload).map_err(AttemptError::Failed)?;
        match leader_copy::verify(self.ctx, self.job, self.number).await {
            Ok(()) => self.finish(self.finish_copy(&spec.task)).await,
            Err(CopyError::Permanent(reason)) => Err(AttemptError::Failed(reason)),
            Err(CopyError::Transient(reason)) => Err(AttemptError::Retry(reason)),
        }
    }

    fn finish_copy(&self, task: &store::RestoreTask) -> FinishCopy {
        FinishCopy { job: self.job, task: self.number, attempt: task.attempt }
    }

    async fn finish(&self, command: impl Apply<Reply = SnapshotOutcome> + Into<Command>) -> Result<(), AttemptError> {
        match self.ctx.leader.propose(command).await? {
            // An assignment whose outcome was unknown may have replaced this attempt.
            SnapshotOutcome::Gone => Err(AttemptError::Retry("the attempt was superseded".to_owned())),
            SnapshotOutcome::Done => Ok(()),
        }
    }
}

/// Whether a ready node rejected the task, e.g. a Milvus 2.6 node, which does not know this task type.
fn is_rejected_by_node(reason: &AttemptError) -> bool {
    matches!(reason, AttemptError::Node(_)) && reason.is_task_failure()
}
