//! Bulk imports: jobs, their files and their tasks.
//!
//! A job begins with a message in the logs of its collection, whose time becomes the timestamp of all imported rows.
//! Data nodes then count the rows of the files (scan), and write them into segments. The segments are sorted and
//! indexed like all others (`task`), but stay hidden. One entry shows all of them at once when they are ready. If a
//! part fails, the job fails, and its segments are dropped without having been visible.
//! A job in two phases waits before that entry, until its user commits it.
//!
//! - `commit`: that second phase;
//! - `command`: all commands; `submit`: the start of a job; `plan`: distributes files to tasks;
//! - `task`: the tasks of data nodes and their results; `end`: completed, failed and old jobs;
//! - `segment_counts`: how far the segments of a job are; `view`: queries for services; `tables`: the rows.

mod command;
mod commit;
mod end;
mod plan;
mod segment_counts;
mod submit;
pub(super) mod tables;
mod task;
#[cfg(test)]
mod tests;
mod view;

pub use command::{ImportCommand, ImportReply};
pub(super) use commit::committed;
pub use segment_counts::SegmentCounts;
pub use submit::SubmitImport;
pub(super) use submit::{announced, begin_scans};
pub use task::{AssignImport, WriteImport, WrittenSegment};
pub use view::ImportView;

use crate::pb::store::{self, ImportStage};

/// Maximum number of unfinished jobs (Milvus: dataCoord.import.maxImportJobNum).
pub const MAX_IMPORTS: usize = 1024;
/// Maximum number of files of a job (Milvus: dataCoord.import.maxImportFileNumPerReq).
pub const MAX_IMPORT_FILES: usize = 1024;
/// Maximum number of tasks of a job. A file belongs to at most two.
pub const MAX_IMPORT_TASKS: usize = 2 * MAX_IMPORT_FILES;
/// Maximum number of segments of a job. One entry shows them all, which takes a fraction of a second for so many. It is
/// as many as the largest collection has shards in all of its partitions.
pub const MAX_IMPORT_SEGMENTS: usize = 16_384;
/// Maximum number of segments that other entries write.
pub const IMPORT_SEGMENTS_AT_ONCE: usize = 256;

impl store::ImportJob {
    /// Whether the job has succeeded or failed.
    pub fn has_ended(&self) -> bool {
        matches!(self.stage(), ImportStage::Completed | ImportStage::Failed)
    }
}
