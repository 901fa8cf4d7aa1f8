//! The commands about bulk imports, and their replies.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::submit::SubmitImport;
use super::task::{self, AssignImport, WriteImport};
use super::{IMPORT_SEGMENTS_AT_ONCE, commit, end};
use crate::state::context::{CommandContext, Outcome};
use crate::state::limits::scaled;
use crate::state::reply::Reply;

/// The log stores variants by index: only append variants, never reorder, change or remove them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ImportCommand {
    /// Deletes the rows of a job that ended long ago.
    Forget {
        job: i64,
    },
    Submit(Box<SubmitImport>),
    Assign(AssignImport),
    /// A node has counted the rows of a task's files.
    Scan {
        job: i64,
        task: i64,
        attempt: i64,
        /// An encoded `store::ImportedFiles`.
        files: Vec<u8>,
    },
    /// A node has written some rows of a task.
    Advance {
        job: i64,
        task: i64,
        attempt: i64,
        rows: i64,
    },
    /// A node has written all rows of a task.
    Write(WriteImport),
    /// Hands further segments of a finished task over to be sorted and indexed.
    Release {
        job: i64,
        task: i64,
    },
    /// Shows the rows of a job whose segments are ready.
    Complete {
        job: i64,
    },
    /// Ends a job without showing any row. Operators abort jobs in this way too.
    Fail {
        job: i64,
        reason: String,
    },
    /// Drops further segments of a failed job.
    Drop {
        job: i64,
    },
    /// Sets the size of a job's segments, before its rows are counted.
    Size {
        job: i64,
        segment_bytes: i64,
    },
    /// An attempt of a task has failed, and the leader will make another one.
    Retry {
        job: i64,
        reason: String,
    },
    /// Begins a job that waits for `Commit` before it shows its rows.
    SubmitInTwoPhases(Box<SubmitImport>),
    Commit {
        job: i64,
    },
    /// The user ends a job in two phases without its rows.
    Abort {
        job: i64,
    },
}

/// Variants are stored by index: only append them, never reorder, change or remove them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ImportReply {
    Done,
    Submitted {
        job: i64,
    },
    /// The node has the task. Its row contains the details.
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
            ImportCommand::Forget { .. } => "import_forget",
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
        }
    }

    pub(in crate::state) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Outcome {
        match self {
            ImportCommand::Forget { job } => end::forget(ctx, *job),
            ImportCommand::Submit(command) => command.apply(ctx, false),
            ImportCommand::SubmitInTwoPhases(command) => command.apply(ctx, true),
            ImportCommand::Assign(command) => command.apply(ctx),
            ImportCommand::Scan { job, task, attempt, files } => task::scan(ctx, (*job, *task), *attempt, files),
            ImportCommand::Advance { job, task, attempt, rows } => task::advance(ctx, (*job, *task), *attempt, *rows),
            ImportCommand::Write(command) => command.apply(ctx),
            ImportCommand::Release { job, task } => task::release(ctx, (*job, *task)),
            ImportCommand::Complete { job } => end::complete(ctx, *job),
            ImportCommand::Fail { job, reason } => end::fail(ctx, *job, reason),
            ImportCommand::Drop { job } => end::drop_segments(ctx, *job, scaled(IMPORT_SEGMENTS_AT_ONCE)),
            ImportCommand::Size { job, segment_bytes } => task::size(ctx, *job, *segment_bytes),
            ImportCommand::Retry { job, reason } => task::retry(ctx, *job, reason),
            ImportCommand::Commit { job } => commit::begin(ctx, *job),
            ImportCommand::Abort { job } => commit::abort(ctx, *job),
        }
        .map(Reply::Import)
    }
}

/// Escapes texts, because they come from clients and nodes.
impl fmt::Display for ImportCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ImportCommand::Forget { job } => write!(f, "import forget {job}"),
            ImportCommand::Submit(submit) | ImportCommand::SubmitInTwoPhases(submit) => {
                let SubmitImport { collection_id, files, .. } = submit.as_ref();
                write!(f, "import submit collection={collection_id} files={}", files.len())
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
