//! The bulk import commands and their replies.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::keys::SubmitImportOnce;
use super::submit::SubmitImport;
use super::task::{self, AssignImport, WriteImport};
use super::{IMPORT_SEGMENT_BATCH, commit, end};
use crate::state::engine::context::{CommandContext, CommandResult};
use crate::state::engine::limits::test_scaled;
use crate::state::engine::reply::Reply;

/// The Raft log stores variants by index: only append variants, never reorder, change or remove them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ImportCommand {
    /// Deletes the records of a job that ended long ago.
    Purge {
        job: i64,
    },
    Submit(Box<SubmitImport>),
    Assign(AssignImport),
    /// A data node has counted the rows in a task's files (Milvus' pre-import).
    Scan {
        job: i64,
        task: i64,
        attempt: i64,
        /// An encoded `store::ImportedFiles`.
        files: Vec<u8>,
    },
    /// Reports progress: a data node has written `rows` rows of a task so far.
    Advance {
        job: i64,
        task: i64,
        attempt: i64,
        rows: i64,
    },
    /// A node has written all rows of a task.
    Write(WriteImport),
    /// Queues the next batch of a finished task's segments for sorting and indexing.
    Release {
        job: i64,
        task: i64,
    },
    /// Makes the imported rows visible, once the job's segments are ready.
    Complete {
        job: i64,
    },
    /// Ends a job without making any rows visible. Operators also use it to abort a job.
    Fail {
        job: i64,
        reason: String,
    },
    /// Drops the next batch of a failed job's segments.
    Drop {
        job: i64,
    },
    /// Sets the size of a job's segments, before its rows are counted.
    Size {
        job: i64,
        segment_bytes: i64,
    },
    /// A task attempt has failed, and the leader will retry the task.
    Retry {
        job: i64,
        reason: String,
    },
    /// Starts a two-phase job, whose rows become visible only after `Commit`.
    SubmitInTwoPhases(Box<SubmitImport>),
    Commit {
        job: i64,
    },
    /// The user aborts a two-phase job, which discards its rows.
    Abort {
        job: i64,
    },
    SubmitOnce(Box<SubmitImportOnce>),
}

/// Variants are stored by index: only append them, never reorder, change or remove them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ImportReply {
    Done,
    Submitted {
        job: i64,
    },
    /// The task is assigned to the node. The task's row contains the details.
    Assigned {
        attempt: i64,
    },
    /// Nothing changed: the job or the task has ended or does not exist, or the result belongs to an earlier attempt.
    Gone,
    /// Some segments are left for the next command.
    More,
    /// Nothing changed, because some segments are not ready.
    NotReady,
}

impl ImportCommand {
    /// Returns the name for metrics and traces.
    pub fn name(&self) -> &'static str {
        match self {
            ImportCommand::Purge { .. } => "import_forget",
            ImportCommand::Submit(_) => "import_submit",
            ImportCommand::Assign(_) => "import_give",
            ImportCommand::Scan { .. } => "import_scan",
            ImportCommand::Advance { .. } => "import_advance",
            ImportCommand::Write(_) => "import_write",
            ImportCommand::Release { .. } => "import_release",
            ImportCommand::Complete { .. } => "import_complete",
            ImportCommand::Fail { .. } => "import_fail",
            ImportCommand::Drop { .. } => "import_drop",
            ImportCommand::Size { .. } => "import_size",
            ImportCommand::Retry { .. } => "import_retry",
            ImportCommand::SubmitInTwoPhases(_) => "import_submit_in_two_phases",
            ImportCommand::Commit { .. } => "import_commit",
            ImportCommand::Abort { .. } => "import_abort",
            ImportCommand::SubmitOnce(_) => "import_submit_once",
        }
    }

    pub(crate) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> CommandResult {
        match self {
            ImportCommand::Purge { job } => end::purge(ctx, *job),
            ImportCommand::Submit(command) => command.apply(ctx, false),
            ImportCommand::SubmitInTwoPhases(command) => command.apply(ctx, true),
            ImportCommand::SubmitOnce(command) => command.apply(ctx),
            ImportCommand::Assign(command) => command.apply(ctx),
            ImportCommand::Scan { job, task, attempt, files } => task::finish_scan(ctx, (*job, *task), *attempt, files),
            ImportCommand::Advance { job, task, attempt, rows } => {
                task::set_progress(ctx, (*job, *task), *attempt, *rows)
            }
            ImportCommand::Write(command) => command.apply(ctx),
            ImportCommand::Release { job, task } => task::enqueue_segments(ctx, (*job, *task)),
            ImportCommand::Complete { job } => end::complete(ctx, *job),
            ImportCommand::Fail { job, reason } => end::fail(ctx, *job, reason),
            ImportCommand::Drop { job } => end::drop_segments(ctx, *job, test_scaled(IMPORT_SEGMENT_BATCH)),
            ImportCommand::Size { job, segment_bytes } => task::set_segment_size(ctx, *job, *segment_bytes),
            ImportCommand::Retry { job, reason } => task::record_retry(ctx, *job, reason),
            ImportCommand::Commit { job } => commit::begin(ctx, *job),
            ImportCommand::Abort { job } => commit::abort(ctx, *job),
        }
        .map(Reply::Import)
    }
}

/// Escapes strings, because they come from clients and nodes.
impl fmt::Display for ImportCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ImportCommand::Purge { job } => write!(f, "import forget {job}"),
            ImportCommand::Submit(submit) | ImportCommand::SubmitInTwoPhases(submit) => {
                let SubmitImport { collection_id, files, .. } = submit.as_ref();
                write!(f, "import submit collection={collection_id} files={}", files.len())
            }
            ImportCommand::SubmitOnce(once) => {
                let SubmitImport { collection_id, files, .. } = &once.submit;
                write!(f, "import submit once collection={collection_id} files={}", files.len())
            }
            ImportCommand::Assign(AssignImport { job, task, node, .. }) => {
                write!(f, "import give {job} task={task} to node {node}")
            }
            ImportCommand::Scan { job, task, attempt, .. } => {
                write!(f, "import scan {job} task={task} attempt={attempt}")
            }
            ImportCommand::Advance { job, task, attempt, rows } => {
                write!(f, "import advance {job} task={task} attempt={attempt} rows={rows}")
            }
            ImportCommand::Write(WriteImport { job, task, attempt, segments, is_last }) => {
                let segments = segments.len();
                write!(f, "import write {job} task={task} attempt={attempt} segments={segments} is_last={is_last}")
            }
            ImportCommand::Release { job, task } => write!(f, "import release {job} task={task}"),
            ImportCommand::Complete { job } => write!(f, "import complete {job}"),
            ImportCommand::Fail { job, reason } => write!(f, "import fail {job}: {}", reason.escape_debug()),
            ImportCommand::Commit { job } => write!(f, "import commit {job}"),
            ImportCommand::Abort { job } => write!(f, "import abort {job}"),
            ImportCommand::Drop { job } => write!(f, "import drop {job}"),
            ImportCommand::Size { job, segment_bytes } => write!(f, "import size {job} segment_bytes={segment_bytes}"),
            ImportCommand::Retry { job, reason } => write!(f, "import retry {job}: {}", reason.escape_debug()),
        }
    }
}
