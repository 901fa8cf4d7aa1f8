//! Bulk imports: jobs, their files and their tasks.
//!
//! A job starts with a message in the collection's WALs, whose timestamp becomes that of all imported rows. Data nodes
//! then count the rows in the files (a scan; Milvus' pre-import) and write them into segments. The segments are sorted
//! and indexed as usual, but stay hidden until a single Raft entry makes them all visible. A two-phase job first waits
//! for the user's commit. If any part fails, the job fails, and its segments are dropped without ever being visible.
//!
//! Each command has a file; they share:
//!
//! - `task`: data node tasks; `plan`: distributes files to tasks; `keys`: idempotency keys;
//! - `two_phase`: the stages before a commit; `end`: completion and failure;
//! - `segments`: the sort and index progress of a job's segments; `view`: queries for services; `tables`: the tables.

mod abort;
mod advance;
mod assign;
mod commit;
mod complete;
mod drop;
mod end;
mod fail;
mod keys;
mod plan;
mod purge;
mod release;
mod retry;
mod scan;
mod segments;
mod size;
mod submit;
mod submit_once;
pub(crate) mod tables;
mod task;
#[cfg(test)]
mod tests;
mod two_phase;
mod view;
mod write;

pub use abort::AbortImport;
pub use advance::AdvanceImport;
pub use assign::{AssignImport, AssignOutcome};
pub use commit::CommitImport;
pub(crate) use commit::on_commit_acked;
pub use complete::{CompleteImport, CompleteOutcome};
pub use drop::DropImport;
pub use fail::FailImport;
pub use keys::IdempotencyKey;
pub use purge::PurgeImport;
pub use release::ReleaseImportTask;
pub use retry::RetryImport;
pub use scan::ScanImport;
pub use segments::ImportSegments;
pub use size::SizeImport;
pub use submit::{SubmitImport, SubmitImportInTwoPhases};
pub(crate) use submit::{create_scan_tasks, on_submit_acked};
pub use submit_once::SubmitImportOnce;
pub use view::ImportView;
pub use write::{WriteImport, WrittenSegment};

use crate::pb::store::{self, ImportStage};
use crate::state::engine::registry::{commands, outcomes, replies};

/// Maximum number of unfinished jobs (Milvus: dataCoord.import.maxImportJobNum).
pub const MAX_IMPORTS: usize = 1024;
/// Maximum number of files of a job (Milvus: dataCoord.import.maxImportFileNumPerReq).
pub const MAX_IMPORT_FILES: usize = 1024;
/// Maximum number of tasks of a job. A file belongs to at most one scan task and one write task.
pub const MAX_IMPORT_TASKS: usize = 2 * MAX_IMPORT_FILES;
/// Maximum number of segments of a job: shards times partitions of the largest collection. A single Raft entry makes
/// them all visible, which takes a fraction of a second at this size.
pub const MAX_IMPORT_SEGMENTS: usize = 16_384;
/// Maximum number of segments that one command writes, except for the command that makes them visible.
pub const IMPORT_SEGMENT_BATCH: usize = 256;

commands! {
    pub enum ImportCommand in Command {
        0 => Purge(PurgeImport),
        1 => Submit(Box<SubmitImport>),
        2 => Assign(AssignImport),
        3 => Scan(ScanImport),
        4 => Advance(AdvanceImport),
        5 => Write(WriteImport),
        6 => Release(ReleaseImportTask),
        7 => Complete(CompleteImport),
        8 => Fail(FailImport),
        9 => Drop(DropImport),
        10 => Size(SizeImport),
        11 => Retry(RetryImport),
        12 => SubmitInTwoPhases(SubmitImportInTwoPhases),
        13 => Commit(CommitImport),
        14 => Abort(AbortImport),
        15 => SubmitOnce(Box<SubmitImportOnce>),
    }
}

replies! {
    pub enum ImportReply in Reply::Import {
        0 => Done,
        1 => Submitted { job: i64 },
        /// The task is assigned to the node. The task's row contains the details.
        2 => Assigned { attempt: i64 },
        /// The job or the task has ended or does not exist, or the result belongs to an earlier attempt.
        3 => Gone,
        /// Some segments are left for the next command.
        4 => More,
        /// Nothing changed, because some segments are not ready.
        5 => NotReady,
    }
}

outcomes! {
    /// The reply of a command whose job or task may have ended meanwhile.
    pub enum ImportOutcome of ImportReply {
        Done,
        Gone,
    }
}

outcomes! {
    /// The reply of a command that handles one batch of segments.
    pub enum BatchOutcome of ImportReply {
        Done,
        Gone,
        More,
    }
}

impl store::ImportJob {
    pub fn has_ended(&self) -> bool {
        matches!(self.stage(), ImportStage::Completed | ImportStage::Failed)
    }
}
