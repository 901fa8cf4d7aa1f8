//! Executes one job. Every step starts from the committed state, so a new leader continues where the last one stopped.

use std::io;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::future::join_all;
use futures::stream;
use roost_core::cluster::call_error::CallError;
use roost_core::error::Rejection;
use roost_core::pb::store::{self, ImportStage};
use roost_core::process::backoff::Backoff;
use roost_core::quota::DISK_QUOTA_USED;
use roost_core::state::{ImportCommand, ImportReply};
use tokio::sync::Notify;

use super::task::{Task, propose};
use super::{order, space};
use crate::shared::Shared;

/// Tasks of one job that wait for a node or run at the same time.
const IMPORT_TASKS_AT_ONCE: usize = 64;
/// Pause after an error of the log; doubles from the first to the second.
const IMPORT_RETRY_MIN: Duration = Duration::from_millis(100);
const IMPORT_RETRY_MAX: Duration = Duration::from_secs(5);
/// How many times longer than a check of all segments the pause after it is. Large jobs have thousands of them.
const CHECKS_REST: u32 = 10;
/// Milvus' reason for a job that took too long.
const TIMED_OUT: &str = "import timeout";

/// A job that the leader executes.
pub(super) struct Job {
    pub(super) shared: Arc<Shared>,
    pub(super) id: i64,
    /// Notified when the job, its collection or its segments have changed.
    pub(super) changed: Arc<Notify>,
    /// The end of the job's time limit, if it has one.
    pub(super) limit: OnceLock<Option<Instant>>,
}

/// Returns when nothing is left to do.
pub(super) async fn drive(job: &Job) {
    let mut backoff = Backoff::new(IMPORT_RETRY_MIN, IMPORT_RETRY_MAX);
    job.drop_finished_tasks().await;
    loop {
        match job.step().await {
            Ok(true) => backoff.reset(),
            Ok(false) => return,
            Err(error) => {
                let pause = backoff.pause();
                tracing::warn!(id = job.id, %error, ?pause, "could not continue an import; retrying");
                tokio::time::sleep(pause).await;
            }
        }
    }
}

impl Job {
    /// Carries the job on until its stage changes. Returns false if nothing is left to do.
    async fn step(&self) -> Result<bool, CallError> {
        let Some((row, trouble)) = self.read()? else { return Ok(false) };
        if let Some(reason) = trouble {
            propose(&self.shared, ImportCommand::Fail { job: self.id, reason }).await?;
            return Ok(true);
        }
        match row.stage() {
            ImportStage::Announced | ImportStage::Uncommitted => self.wait().await,
            ImportStage::Committing => self.changed.notified().await,
            ImportStage::Writing if space::exceeds_quota(&self.shared, &row)? => {
                let reason = DISK_QUOTA_USED.reason().to_owned();
                propose(&self.shared, ImportCommand::Fail { job: self.id, reason }).await?;
            }
            ImportStage::Scanning | ImportStage::Writing => {
                self.choose_size(&row).await?;
                self.execute_tasks(&row).await?;
                // The stage ends with the last result, before its task was deleted on the node.
                self.drop_finished_tasks().await;
            }
            ImportStage::Building => self.complete().await?,
            ImportStage::Failed => {
                self.drop_tasks(|_| true).await?;
                while propose(&self.shared, ImportCommand::Drop { job: self.id }).await? == ImportReply::More {}
                return Ok(false);
            }
            ImportStage::Completed | ImportStage::Unspecified => return Ok(false),
        }
        Ok(true)
    }

    /// Sets the size of the job's segments. The log cannot do so by itself, because it must not depend on settings.
    async fn choose_size(&self, row: &store::ImportJob) -> Result<(), CallError> {
        if row.stage() != ImportStage::Scanning || row.segment_bytes != 0 {
            return Ok(());
        }
        let segment_bytes = space::segment_bytes(&self.shared, row)?;
        match propose(&self.shared, ImportCommand::Size { job: self.id, segment_bytes }).await {
            // While the cluster is being upgraded, the size is Milvus' default.
            Ok(_) | Err(CallError::Rejected(Rejection::NotSupported { .. })) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Returns the job, and why it cannot succeed.
    fn read(&self) -> io::Result<Option<(store::ImportJob, Option<String>)>> {
        let view = self.shared.leader.view()?;
        let imports = view.imports();
        let Some(row) = imports.job(self.id)? else { return Ok(None) };
        if row.has_ended() {
            return Ok(Some((row, None)));
        }
        // The replicated clock stands still while nothing is written, so it is read only once.
        let now_ms = view.clock_ms()?;
        let limit = || match row.deadline_ms {
            0 => None,
            deadline_ms => Instant::now().checked_add(Duration::from_millis(deadline_ms.saturating_sub(now_ms))),
        };
        let is_late = self.limit.get_or_init(limit).is_some_and(|limit| limit <= Instant::now());
        let is_late = is_late && row.stage() != ImportStage::Committing;
        let trouble = imports.dropped(&row)?.or_else(|| is_late.then(|| TIMED_OUT.to_owned()));
        Ok(Some((row, trouble)))
    }

    /// Waits for a change, at most until the job's time limit.
    async fn wait(&self) {
        match self.limit.get().copied().flatten() {
            None => self.changed.notified().await,
            Some(limit) => _ = tokio::time::timeout_at(limit.into(), self.changed.notified()).await,
        }
    }

    /// Executes the tasks of the present stage on data nodes. Returns early if the job cannot succeed any more.
    async fn execute_tasks(&self, row: &store::ImportJob) -> Result<(), CallError> {
        let writes = row.stage() == ImportStage::Writing;
        let mut tasks = self.shared.leader.view()?.imports().tasks(self.id)?;
        tasks.retain(|task| task.writes == writes);
        let execute = |task: store::ImportTask| {
            let task = Task { shared: &self.shared, job: self.id, id: task.id };
            async move { task.execute().await }
        };
        let tasks: Vec<_> = tasks.into_iter().map(execute).collect();
        let mut all = pin!(stream::iter(tasks).buffer_unordered(IMPORT_TASKS_AT_ONCE));
        loop {
            if !self.read()?.is_some_and(|(now, trouble)| now.stage() == row.stage() && trouble.is_none()) {
                return Ok(());
            }
            tokio::select! {
                done = all.next() => if done.is_none() { return Ok(()) },
                () = self.wait() => {}
            }
        }
    }

    /// Shows the rows if all segments are ready, and waits for a change otherwise.
    async fn complete(&self) -> Result<(), CallError> {
        let started = Instant::now();
        let is_ready = {
            let view = self.shared.leader.view()?;
            let imports = view.imports();
            let Some(row) = imports.job(self.id)? else { return Ok(()) };
            let standing = imports.standing(&row)?;
            // The state machine also decides what to do if segments are lost.
            standing.lost || standing.is_ready()
        };
        if is_ready {
            let reply = propose(&self.shared, ImportCommand::Complete { job: self.id }).await?;
            if reply != ImportReply::NotReady {
                return Ok(());
            }
        }
        let rest = started.elapsed() * CHECKS_REST;
        self.wait().await;
        tokio::time::sleep(rest).await;
        Ok(())
    }

    /// Deletes finished tasks on their nodes. Their own execution may have ended before it did so.
    async fn drop_finished_tasks(&self) {
        if let Err(error) = self.drop_tasks(|task| task.done).await {
            tracing::debug!(id = self.id, %error, "could not read the tasks of an import");
        }
    }

    /// Deletes tasks on their nodes.
    async fn drop_tasks(&self, is_meant: impl Fn(&store::ImportTask) -> bool) -> io::Result<()> {
        let tasks = self.shared.leader.view()?.imports().tasks(self.id)?;
        let mut drops = Vec::new();
        for task in tasks.iter().filter(|task| task.node != 0 && is_meant(task)) {
            if let Some(node) = self.shared.nodes.find(task.node, task.node_revision)? {
                drops.push(async move { self.shared.nodes.drop_task(&node, order::dropped_name(task)).await });
            }
        }
        join_all(drops).await;
        Ok(())
    }
}
