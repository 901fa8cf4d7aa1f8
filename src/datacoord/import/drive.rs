//! Drives one import job. Every step starts from the committed state, so a new leader resumes where the last stopped.

use std::io;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures::future::join_all;
use futures::{StreamExt, stream};
use roost_cluster::call_error::CallError;
use roost_platform::process::backoff::Backoff;
use roost_state_machine::pb::store::{self, ImportStage};
use roost_state_machine::state::data::import::{
    BatchOutcome, CompleteImport, CompleteOutcome, DropImport, FailImport, SizeImport,
};
use tokio::sync::Notify;

use super::task::TaskRunner;
use super::{request, space};
use crate::admission;
use crate::context::TermContext;
use crate::data_nodes::node::NodeSession;

/// Maximum number of queued or running tasks per job.
const CONCURRENT_TASKS_MAX: usize = 64;
/// Bounds of the exponential backoff after a Raft error.
const IMPORT_RETRY_MIN: Duration = Duration::from_millis(100);
const IMPORT_RETRY_MAX: Duration = Duration::from_secs(5);
/// The delay after a readiness check, as a multiple of its duration. Large jobs have thousands of segments to check.
const COOLDOWN_FACTOR: u32 = 10;
/// Milvus' reason for a job that took too long.
const TIMED_OUT: &str = "import timeout";

pub(super) struct JobDriver {
    pub(super) ctx: Arc<TermContext>,
    pub(super) id: i64,
    /// Notified when the job, its collection or its segments have changed.
    pub(super) changed: Arc<Notify>,
    /// `None` if the job has no timeout.
    pub(super) deadline: OnceLock<Option<Instant>>,
}

pub(super) async fn drive(job: &JobDriver) {
    let mut backoff = Backoff::new(IMPORT_RETRY_MIN, IMPORT_RETRY_MAX);
    job.drop_finished_tasks().await;
    loop {
        match job.step().await {
            Ok(true) => backoff.reset(),
            Ok(false) => return,
            Err(error) => {
                let pause = backoff.next_delay();
                tracing::warn!(id = job.id, %error, ?pause, "could not continue an import; retrying");
                tokio::time::sleep(pause).await;
            }
        }
    }
}

impl JobDriver {
    /// Drives the job until its stage changes. Returns false if nothing is left to do.
    async fn step(&self) -> Result<bool, CallError> {
        let Some((row, failure)) = self.read()? else { return Ok(false) };
        if let Some(reason) = failure {
            self.ctx.leader.propose(FailImport { job: self.id, reason }).await?;
            return Ok(true);
        }
        match row.stage() {
            // The job is waiting for its WAL messages to be acknowledged, or for the user's commit.
            ImportStage::Announced | ImportStage::Uncommitted => self.wait().await,
            ImportStage::Committing => self.changed.notified().await,
            ImportStage::Writing if let Some(reason) = admission::admit(&self.ctx, self.id).await? => {
                self.ctx.leader.propose(FailImport { job: self.id, reason }).await?;
            }
            ImportStage::Scanning | ImportStage::Writing => {
                self.set_segment_size(&row).await?;
                self.execute_tasks(&row).await?;
                // The last result ends the stage, which may cancel a runner before it drops its task on the node.
                self.drop_finished_tasks().await;
            }
            ImportStage::Building => self.try_complete().await?,
            ImportStage::Failed => {
                self.drop_tasks(|_| true).await?;
                while self.ctx.leader.propose(DropImport { job: self.id }).await? == BatchOutcome::More {}
                return Ok(false);
            }
            ImportStage::Completed | ImportStage::Unspecified => return Ok(false),
        }
        Ok(true)
    }

    /// Proposes the job's segment size. The state machine cannot compute it, because apply must not depend on settings.
    async fn set_segment_size(&self, row: &store::ImportJob) -> Result<(), CallError> {
        if row.stage() != ImportStage::Scanning || row.segment_bytes != 0 {
            return Ok(());
        }
        let segment_bytes = space::segment_bytes(&self.ctx, row)?;
        self.ctx.leader.propose(SizeImport { job: self.id, segment_bytes }).await?;
        Ok(())
    }

    /// Returns the job, and the reason to fail it, if any.
    fn read(&self) -> io::Result<Option<(store::ImportJob, Option<String>)>> {
        let view = self.ctx.leader.view()?;
        let imports = view.imports();
        let Some(row) = imports.job(self.id)? else { return Ok(None) };
        if row.has_ended() {
            return Ok(Some((row, None)));
        }
        // The replicated clock advances only with Raft writes, so convert the deadline to local time just once.
        let now_ms = view.clock_ms()?;
        let deadline = || match row.deadline_ms {
            0 => None,
            deadline_ms => Instant::now().checked_add(Duration::from_millis(deadline_ms.saturating_sub(now_ms))),
        };
        let is_expired = self.deadline.get_or_init(deadline).is_some_and(|deadline| deadline <= Instant::now());
        let is_expired = is_expired && row.stage() != ImportStage::Committing;
        let failure = imports.dropped_reason(&row)?.or_else(|| is_expired.then(|| TIMED_OUT.to_owned()));
        Ok(Some((row, failure)))
    }

    /// Waits for a change, or until the job's deadline.
    async fn wait(&self) {
        match self.deadline.get().copied().flatten() {
            None => self.changed.notified().await,
            Some(deadline) => _ = tokio::time::timeout_at(deadline.into(), self.changed.notified()).await,
        }
    }

    /// Runs the current stage's tasks on data nodes. Returns early if the job can no longer succeed.
    async fn execute_tasks(&self, row: &store::ImportJob) -> Result<(), CallError> {
        let is_writing = row.stage() == ImportStage::Writing;
        let mut tasks = self.ctx.leader.view()?.imports().tasks(self.id)?;
        tasks.retain(|task| task.writes == is_writing);
        let execute = |task: store::ImportTask| {
            let task = TaskRunner { ctx: &self.ctx, job: self.id, id: task.id };
            async move { task.execute().await }
        };
        let tasks: Vec<_> = tasks.into_iter().map(execute).collect();
        let mut running = pin!(stream::iter(tasks).buffer_unordered(CONCURRENT_TASKS_MAX));
        loop {
            if !self.read()?.is_some_and(|(current, failure)| current.stage() == row.stage() && failure.is_none()) {
                return Ok(());
            }
            tokio::select! {
                done = running.next() => if done.is_none() { return Ok(()) },
                () = self.wait() => {}
            }
        }
    }

    /// Makes the rows visible if all segments are ready, and otherwise waits for a change.
    async fn try_complete(&self) -> Result<(), CallError> {
        let started = Instant::now();
        let is_ready = {
            let view = self.ctx.leader.view()?;
            let imports = view.imports();
            let Some(row) = imports.job(self.id)? else { return Ok(()) };
            let status = imports.segments(&row)?;
            // The state machine also decides what to do if segments are lost.
            status.lost_data || status.is_ready()
        };
        if is_ready {
            let reply = self.ctx.leader.propose(CompleteImport { job: self.id }).await?;
            if reply != CompleteOutcome::NotReady {
                return Ok(());
            }
        }
        let cooldown = started.elapsed() * COOLDOWN_FACTOR;
        self.wait().await;
        tokio::time::sleep(cooldown).await;
        Ok(())
    }

    /// Drops finished tasks on their nodes, in case their runners were cancelled before doing so.
    async fn drop_finished_tasks(&self) {
        if let Err(error) = self.drop_tasks(|task| task.done).await {
            tracing::debug!(id = self.id, %error, "could not read the tasks of an import");
        }
    }

    /// Drops the assigned tasks that match `filter` on their nodes.
    async fn drop_tasks(&self, filter: impl Fn(&store::ImportTask) -> bool) -> io::Result<()> {
        let tasks = self.ctx.leader.view()?.imports().tasks(self.id)?;
        let mut drops = Vec::new();
        for task in tasks.iter().filter(|task| filter(task)) {
            let Some(session) = NodeSession::assigned(task.node, task.node_revision) else { continue };
            if let Some(node) = self.ctx.nodes.find(session)? {
                drops.push(async move { self.ctx.nodes.drop_task(&node, request::drop_key(task)).await });
            }
        }
        join_all(drops).await;
        Ok(())
    }
}
