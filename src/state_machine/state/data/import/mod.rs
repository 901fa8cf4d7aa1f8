//! Bulk imports: jobs, their files and their tasks.
//!
//! A job starts with a message in the collection's WALs, whose timestamp becomes that of all imported rows. Data nodes
//! then count the rows in the files (a scan; Milvus' pre-import) and write them into segments. The segments are sorted
//! and indexed as usual, but stay hidden until a single Raft entry makes them all visible. A two-phase job first waits
//! for the user's commit. If any part fails, the job fails, and its segments are dropped without ever being visible.
//!
//! - `command`: all commands; `submit`: starts a job; `keys`: only once; `plan`: distributes files to tasks;
//! - `task`: data node tasks and their results; `commit`: two-phase commit; `end`: completion, failure and cleanup;
//! - `segments`: the sort and index progress of a job's segments; `view`: queries for services; `tables`: the tables.

mod command;
mod commit;
mod end;
mod keys;
mod plan;
mod segments;
mod submit;
pub(crate) mod tables;
mod task;
#[cfg(test)]
mod tests;
mod view;

pub use command::{ImportCommand, ImportReply};
pub(crate) use commit::on_commit_acked;
pub use keys::{IMPORT_KEYS_SINCE, IdempotencyKey, SubmitImportOnce};
pub use segments::ImportSegments;
pub use submit::SubmitImport;
pub(crate) use submit::{create_scan_tasks, on_submit_acked};
pub use task::{AssignImport, WriteImport, WrittenSegment};
pub use view::ImportView;

use crate::pb::store::{self, ImportStage};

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

impl store::ImportJob {
    pub fn has_ended(&self) -> bool {
        matches!(self.stage(), ImportStage::Completed | ImportStage::Failed)
    }
}
