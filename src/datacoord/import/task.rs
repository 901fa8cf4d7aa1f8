//! Runs one import task: assigns it to a data node, polls the node, and commits the result. A lost task is reassigned
//! as a new attempt.

use std::io;
use std::time::{Duration, Instant};

use roost_platform::process::backoff::Backoff;
use roost_state_machine::pb::store::{self, TaskKind};
use roost_state_machine::state::data::import::{
    AdvanceImport, AssignImport, AssignOutcome, BatchOutcome, FailImport, IMPORT_SEGMENT_BATCH, ReleaseImportTask,
    RetryImport, ScanImport, WriteImport, WrittenSegment,
};
use roost_state_machine::state::data::task::kind_rank;

use super::request;
use super::response::{TaskStatus, parse_status};
use crate::context::TermContext;
use crate::data_nodes::QueueTicket;
use crate::data_nodes::node::{DataNode, NodeSession};
use crate::data_nodes::poll::{AttemptError, TaskPoller};
use crate::task::time_limit;
use crate::writes_storage_v3;

/// How often a task's row count is committed, so that users can see the progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
/// Bounds of the exponential backoff before a lost task is reassigned.
const BACKOFF_MIN: Duration = Duration::from_millis(200);
const BACKOFF_MAX: Duration = Duration::from_secs(10);
/// Maximum size of the segment metadata in one Raft log entry, well below the entry size limit.
const BATCH_BYTES_MAX: usize = 2 << 20;

pub(super) struct TaskRunner<'s> {
    pub(super) ctx: &'s TermContext,
    pub(super) job: i64,
    pub(super) id: i64,
}

/// The metadata from which an import request is built.
pub(super) struct ImportSpec {
    pub(super) job: store::ImportJob,
    pub(super) input: store::ImportInput,
    pub(super) task: store::ImportTask,
}

impl TaskRunner<'_> {
    /// Returns when the task is finished, or its job has ended.
    pub(super) async fn execute(&self) {
        let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
        // A previous leader may already have assigned the task.
        let mut is_assigned = true;
        while let Err(reason) = self.attempt(is_assigned).await {
            let pause = backoff.next_delay();
            tracing::info!(job = self.job, id = self.id, %reason, ?pause, "retrying a task of an import");
            is_assigned = matches!(reason, AttemptError::Raft(_));
            let retry = RetryImport { job: self.job, reason: reason.to_string() };
            if let Err(error) = self.ctx.leader.propose(retry).await {
                tracing::debug!(job = self.job, %error, "could not record the failure of an import's task");
            }
            tokio::time::sleep(pause).await;
        }
    }

    fn read_spec(&self) -> io::Result<Option<ImportSpec>> {
        let view = self.ctx.leader.view()?;
        let imports = view.imports();
        let Some(job) = imports.job(self.job)?.filter(|job| !job.has_ended()) else { return Ok(None) };
        let Some(task) = imports.task(self.job, self.id)? else { return Ok(None) };
        Ok(Some(ImportSpec { job, input: imports.input(self.job)?, task }))
    }

    async fn attempt(&self, is_assigned: bool) -> Result<(), AttemptError> {
        let Some(spec) = self.read_spec()? else { return Ok(()) };
        if spec.task.done {
            return self.release_segments(&spec.task).await;
        }
        let previous = NodeSession::assigned(spec.task.node, spec.task.node_revision);
        if is_assigned && let Some(session) = previous {
            let node = self.ctx.nodes.find(session)?.ok_or(AttemptError::NodeGone)?;
            return self.wait_for_result(&spec, &node).await;
        }
        let slots = request::slots(&spec, &self.ctx.config.get().tasks);
        let ticket = QueueTicket {
            priority: kind_rank(TaskKind::Index),
            collection_id: spec.job.collection_id,
            task_id: self.id,
            failed_on: previous.map(|session| session.id),
        };
        let node = self.ctx.nodes.acquire(ticket, slots).await;
        let assign = AssignImport { job: self.job, task: self.id, node: node.id, node_revision: node.revision };
        if self.ctx.leader.propose(assign).await? == AssignOutcome::Gone {
            return Ok(());
        }
        if let Some(session) = previous {
            self.ctx.nodes.abandon(session, request::drop_key(&spec.task));
        }
        let Some(spec) = self.read_spec()? else { return Ok(()) };
        let config = self.ctx.config.get();
        let writes_v3 = writes_storage_v3(&self.ctx.leader.view()?, &config.tasks)?;
        let request = request::build(&spec, slots, &self.ctx.cluster.name, &config, writes_v3);
        node.create_task(&request, &request::task_key(&spec.task)).await?;
        self.wait_for_result(&spec, &node).await
    }

    /// Polls a node until it has finished the task.
    async fn wait_for_result(&self, spec: &ImportSpec, node: &DataNode) -> Result<(), AttemptError> {
        let store::ImportTask { job_id: job, id: task, attempt, .. } = spec.task;
        let key = request::task_key(&spec.task);
        let mut poller = TaskPoller::new(&self.ctx.nodes, node, key);
        let mut reported = spec.task.rows;
        let mut reported_at = Instant::now();
        let started = Instant::now();
        let result = loop {
            let response = poller.next().await?;
            let in_time = time_limit::check(&self.ctx.config.get().compaction, attempt, started.elapsed());
            match parse_status(spec, response) {
                TaskStatus::Running { .. } if in_time.is_err() => break in_time,
                TaskStatus::Running { rows } => {
                    if rows > reported && reported_at.elapsed() >= PROGRESS_INTERVAL {
                        self.ctx.leader.propose(AdvanceImport { job, task, attempt, rows }).await?;
                        reported = rows;
                        reported_at = Instant::now();
                    }
                }
                TaskStatus::Scanned(files) => {
                    self.ctx.leader.propose(ScanImport { job, task, attempt, files }).await?;
                    break Ok(());
                }
                TaskStatus::Written(segments) => {
                    self.commit_segments(&spec.task, segments).await?;
                    break Ok(());
                }
                TaskStatus::Failed(reason) => {
                    tracing::warn!(job = self.job, id = self.id, node = node.id, reason, "data node failed an import");
                    self.ctx.leader.propose(FailImport { job: self.job, reason }).await?;
                    break Ok(());
                }
                TaskStatus::Retry(reason) => break Err(AttemptError::Retry(reason)),
            }
        };
        node.drop_task(&request::drop_key(&spec.task)).await;
        result
    }

    /// Commits a task's segments, in several Raft log entries if there are many.
    async fn commit_segments(
        &self,
        task: &store::ImportTask,
        segments: Vec<WrittenSegment>,
    ) -> Result<(), AttemptError> {
        let mut batches = into_batches(segments).into_iter().peekable();
        while let Some(segments) = batches.next() {
            let is_last = batches.peek().is_none();
            let batch = WriteImport { job: self.job, task: self.id, attempt: task.attempt, segments, is_last };
            match self.ctx.leader.propose(batch).await? {
                BatchOutcome::More => return self.release_segments(task).await,
                BatchOutcome::Done => {}
                BatchOutcome::Gone => return Ok(()),
            }
        }
        Ok(())
    }

    /// Releases the remaining segments of a finished task for sorting and indexing.
    async fn release_segments(&self, task: &store::ImportTask) -> Result<(), AttemptError> {
        let release = ReleaseImportTask { job: self.job, task: self.id };
        while task.writes && self.ctx.leader.propose(release.clone()).await? == BatchOutcome::More {}
        Ok(())
    }
}

/// Splits segments into batches of one Raft log entry each. Always returns at least one batch.
fn into_batches(segments: Vec<WrittenSegment>) -> Vec<Vec<WrittenSegment>> {
    let mut batches = vec![Vec::new()];
    let mut bytes = 0;
    for segment in segments {
        bytes += segment.files.len();
        match batches.last_mut() {
            Some(batch) if batch.len() < IMPORT_SEGMENT_BATCH && (batch.is_empty() || bytes <= BATCH_BYTES_MAX) => {
                batch.push(segment);
            }
            _ => {
                bytes = segment.files.len();
                batches.push(vec![segment]);
            }
        }
    }
    batches
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_results_are_committed_in_parts() {
        let segment = |bytes| WrittenSegment { id: 1, rows: 1, manifest_path: String::new(), files: vec![0; bytes] };
        let sizes = |segments: Vec<WrittenSegment>| into_batches(segments).iter().map(Vec::len).collect::<Vec<_>>();
        assert_eq!(sizes(Vec::new()), [0]);
        assert_eq!(sizes(vec![segment(10); 600]), [256, 256, 88]);
        assert_eq!(sizes(vec![segment(3 << 20), segment(10), segment(10)]), [1, 2]);
    }
}
