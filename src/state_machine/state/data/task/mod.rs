//! Data node tasks on segments: sorts, index builds, text and JSON statistics, and compactions.
//!
//! Writing a segment or creating an index also queues the resulting tasks, so nothing has to scan for work. The leader
//! assigns tasks to nodes (`datacoord/task`) and records their results.
//!
//! - `command`: the leader's commands; `queue`: the task queue; `trigger`: queues a segment's next tasks;
//! - `compaction`: queues planned and manual compactions; `exclusion`: which of them must not run concurrently;
//! - `deletes`: the targets of L0 compactions; `manual`: the records of manual compactions;
//! - `outcome`: task results; `replace`: replaces input segments with their outputs; `manifests`: Storage V3;
//! - `failure`: failed attempts; `clustering`: the statistics of clustered partitions;
//! - `threshold`: which segments are large enough for an index; `backfill`: segments that predate an index;
//! - `totals`: index progress; `view`: queries for services; `rules`: the replicated settings;
//! - `coverage`: whether a segment is indexed and can be served; `revive`: segments of undropped collections;
//! - `function_outputs`: which segments await the backfill of a function.

mod backfill;
mod clustering;
mod command;
mod compaction;
mod coverage;
mod deletes;
mod exclusion;
mod failure;
mod function_outputs;
mod manifests;
mod manual;
mod outcome;
mod queue;
mod replace;
mod revive;
mod rules;
#[cfg(test)]
mod tests;
mod threshold;
mod totals;
mod trigger;
mod view;

pub(crate) use backfill::on_index_created;
pub use clustering::EndClustering;
pub(crate) use clustering::{on_channel_deleted, on_partition_dropped};
pub use command::{AssignTask, FinishTask, TaskCommand, TaskReply};
pub use compaction::{CompactionSpec, QUEUED_L0_SINCE, QUEUED_MERGES_SINCE};
pub use coverage::IndexCoverage;
pub use exclusion::TURNS_SINCE;
pub use failure::FailAttempt;
pub(crate) use failure::{on_segment_dropped, truncate_reason};
pub use function_outputs::{FunctionOutput, FunctionOutputs};
pub use manifests::ManifestUpdate;
pub use manual::{DEFERRED_SINCE, DeferCompaction};
pub use outcome::{BuiltIndex, CompactedSegment, SortedSegment, TaskOutput, WrittenDeletes};
pub use queue::{RANK_ASSIGNED, RANK_URGENT, is_compaction, kind_rank};
pub(crate) use revive::{end_tasks, revive_indexes};
pub use rules::TaskRules;
pub(crate) use totals::{is_indexable, on_segment_written, put as put_index};
pub(crate) use trigger::enqueue_next;
pub use trigger::{STATISTICS_BATCH_SIZE, missing_statistics};
pub use view::TaskView;
