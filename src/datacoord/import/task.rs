//! Executes one task of a job: gives it to a data node, polls the node, and commits the result. Lost tasks are given to
//! a node again, as a new attempt.

use std::io;
use std::time::{Duration, Instant};

use roost_core::cluster::call_error::CallError;
use roost_core::error::Rejection;
use roost_core::pb::store::{self, TaskKind};
use roost_core::process::backoff::Backoff;
use roost_core::state::import::{AssignImport, IMPORT_SEGMENTS_AT_ONCE, WriteImport, WrittenSegment};
use roost_core::state::task::place_of;
use roost_core::state::{Command, ImportCommand, ImportReply, Reply};

use super::answer::{Answer, answer};
use super::order;
use crate::data_nodes::Turn;
use crate::data_nodes::node::DataNode;
use crate::data_nodes::poll::{Poll, Stopped};
use crate::shared::Shared;
use crate::task::time_limit::TimeLimit;

/// How often the progress of a task is committed, for users.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
/// Pause before a lost task is given to a node again; doubles from the first to the second.
const IMPORT_AGAIN_MIN: Duration = Duration::from_millis(200);
const IMPORT_AGAIN_MAX: Duration = Duration::from_secs(10);
/// Maximum size of the segments in one log entry, which is far below the limit of an entry.
const PART_BYTES_MAX: usize = 2 << 20;

/// A task of an import.
pub(super) struct Task<'s> {
    pub(super) shared: &'s Shared,
    pub(super) job: i64,
    pub(super) id: i64,
}

/// The rows that a request is made of.
pub(super) struct Subject {
    pub(super) job: store::ImportJob,
    pub(super) input: store::ImportInput,
    pub(super) task: store::ImportTask,
}

/// Proposes a command of the leader.
pub(super) async fn propose(shared: &Shared, command: ImportCommand) -> Result<ImportReply, CallError> {
    match shared.leader.propose(Command::Import(command)).await? {
        Reply::Import(reply) => Ok(reply),
        other => {
            tracing::error!(?other, "unexpected reply to an import command");
            Err(Rejection::Internal { detail: "unexpected reply of the state machine".into() }.into())
        }
    }
}

impl Task<'_> {
    /// Returns when the task is finished, or its job has ended.
    pub(super) async fn execute(&self) {
        let mut backoff = Backoff::new(IMPORT_AGAIN_MIN, IMPORT_AGAIN_MAX);
        // A former leader may have given the task to a node.
        let mut is_assigned = true;
        while let Err(why) = self.attempt(is_assigned).await {
            let pause = backoff.pause();
            tracing::info!(job = self.job, id = self.id, %why, ?pause, "retrying a task of an import");
            is_assigned = matches!(why, Stopped::Log(_));
            if let Err(error) = self.propose(ImportCommand::Retry { job: self.job, reason: why.to_string() }).await {
                tracing::debug!(job = self.job, %error, "could not record the failure of an import's task");
            }
            tokio::time::sleep(pause).await;
        }
    }

    fn read(&self) -> io::Result<Option<Subject>> {
        let view = self.shared.leader.view()?;
        let imports = view.imports();
        let Some(job) = imports.job(self.job)?.filter(|job| !job.has_ended()) else { return Ok(None) };
        let Some(task) = imports.task(self.job, self.id)? else { return Ok(None) };
        Ok(Some(Subject { job, input: imports.input(self.job)?, task }))
    }

    async fn attempt(&self, is_assigned: bool) -> Result<(), Stopped> {
        let Some(subject) = self.read()? else { return Ok(()) };
        if subject.task.done {
            return self.release(&subject.task).await;
        }
        if is_assigned && subject.task.node != 0 {
            let (id, revision) = (subject.task.node, subject.task.node_revision);
            let node = self.shared.nodes.find(id, revision)?.ok_or(Stopped::NodeGone)?;
            return self.follow(&subject, &node).await;
        }
        let slots = order::slots(&subject, &self.shared.config.get().tasks);
        let turn = Turn {
            place: place_of(TaskKind::Index),
            collection_id: subject.job.collection_id,
            id: self.id,
            failed_on: subject.task.node,
        };
        let node = self.shared.nodes.take(turn, slots).await;
        let assign = AssignImport { job: self.job, task: self.id, node: node.id, node_revision: node.revision };
        if !matches!(self.propose(ImportCommand::Assign(assign)).await?, ImportReply::Assigned { .. }) {
            return Ok(());
        }
        let earlier = subject.task;
        let Some(subject) = self.read()? else { return Ok(()) };
        // While the cluster is being upgraded, attempts share their id.
        if (earlier.node, earlier.task_id()) != (node.id, subject.task.task_id()) {
            self.shared.nodes.abandon(earlier.node, earlier.node_revision, order::dropped_name(&earlier));
        }
        let request = order::order(&subject, slots, &self.shared.cluster.name, &self.shared.config.get());
        node.create(&request, &order::name(&subject.task)).await?;
        self.follow(&subject, &node).await
    }

    /// Polls a node until it has finished the task.
    async fn follow(&self, subject: &Subject, node: &DataNode) -> Result<(), Stopped> {
        let (name, dropped) = (order::name(&subject.task), order::dropped_name(&subject.task));
        let mut poll = Poll::new(&self.shared.nodes, node, name);
        let (mut told, mut last_told) = (subject.task.rows, Instant::now());
        let began = Instant::now();
        loop {
            let response = poll.next().await?;
            let limit = TimeLimit::new(&self.shared.config.get().compaction, subject.task.attempt, began.elapsed());
            match answer(subject, response) {
                Answer::Running { .. } if limit.is_exceeded() => {
                    node.drop_task(&dropped).await;
                    return Err(limit.failure());
                }
                Answer::Running { rows } => {
                    if rows > told && last_told.elapsed() >= PROGRESS_INTERVAL {
                        let (job, task, attempt) = (self.job, self.id, subject.task.attempt);
                        self.propose(ImportCommand::Advance { job, task, attempt, rows }).await?;
                        (told, last_told) = (rows, Instant::now());
                    }
                }
                Answer::Scanned(files) => {
                    let (job, task, attempt) = (self.job, self.id, subject.task.attempt);
                    self.propose(ImportCommand::Scan { job, task, attempt, files }).await?;
                    node.drop_task(&dropped).await;
                    return Ok(());
                }
                Answer::Written(segments) => {
                    self.write(&subject.task, segments).await?;
                    node.drop_task(&dropped).await;
                    return Ok(());
                }
                Answer::Failed(reason) => {
                    tracing::warn!(job = self.job, id = self.id, node = node.id, reason, "data node failed an import");
                    self.propose(ImportCommand::Fail { job: self.job, reason }).await?;
                    node.drop_task(&dropped).await;
                    return Ok(());
                }
                Answer::Retry(reason) => {
                    node.drop_task(&dropped).await;
                    return Err(Stopped::Retry(reason));
                }
            }
        }
    }

    /// Commits the segments of a task, in several entries if there are many.
    async fn write(&self, task: &store::ImportTask, segments: Vec<WrittenSegment>) -> Result<(), Stopped> {
        let mut parts = parts(segments).into_iter().peekable();
        while let Some(segments) = parts.next() {
            let (job, attempt, is_last) = (self.job, task.attempt, parts.peek().is_none());
            let part = WriteImport { job, task: self.id, attempt, segments, is_last };
            match self.propose(ImportCommand::Write(part)).await? {
                ImportReply::More => return self.release(task).await,
                ImportReply::Done => {}
                _ => return Ok(()),
            }
        }
        Ok(())
    }

    /// Hands the remaining segments of a finished task over, to be sorted and indexed.
    async fn release(&self, task: &store::ImportTask) -> Result<(), Stopped> {
        let release = ImportCommand::Release { job: self.job, task: self.id };
        while task.writes && self.propose(release.clone()).await? == ImportReply::More {}
        Ok(())
    }

    async fn propose(&self, command: ImportCommand) -> Result<ImportReply, CallError> {
        propose(self.shared, command).await
    }
}

/// Splits segments into parts that fit into one log entry each. There is at least one part.
fn parts(segments: Vec<WrittenSegment>) -> Vec<Vec<WrittenSegment>> {
    let (mut parts, mut bytes) = (vec![Vec::new()], 0);
    for segment in segments {
        bytes += segment.files.len();
        match parts.last_mut() {
            Some(part) if part.len() < IMPORT_SEGMENTS_AT_ONCE && (part.is_empty() || bytes <= PART_BYTES_MAX) => {
                part.push(segment);
            }
            _ => {
                bytes = segment.files.len();
                parts.push(vec![segment]);
            }
        }
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_results_are_committed_in_parts() {
        let segment = |bytes| WrittenSegment { id: 1, rows: 1, manifest_path: String::new(), files: vec![0; bytes] };
        let sizes = |segments: Vec<WrittenSegment>| parts(segments).iter().map(Vec::len).collect::<Vec<_>>();
        assert_eq!(sizes(Vec::new()), [0]);
        assert_eq!(sizes(vec![segment(10); 600]), [256, 256, 88]);
        assert_eq!(sizes(vec![segment(3 << 20), segment(10), segment(10)]), [1, 2]);
    }
}
