//! The tasks of data nodes on segments: sorting, building indexes, statistics of texts and JSON, and compactions.
//!
//! Writing a segment or creating an index also queues the tasks that follow from it, so nothing searches for them. The
//! leader assigns tasks to nodes (`datacoord/task`) and records their results.
//!
//! - `command`: the leader's commands; `queue`: the ordered tasks; `needs`: the next task of a segment;
//! - `order`: compactions that the leader or a user wants; `exclude`: which of them must not run at the same time;
//! - `deletes`: the segments that deletes concern; `record`: the compactions of users;
//! - `outcome`: the results of nodes; `replace`: new segments in place of their inputs;
//! - `failure`: attempts that failed; `clustering`: the statistics of clustered partitions;
//! - `worth`: which segments are large enough for an index; `starts`: segments that are older than an index;
//! - `totals`: the progress of indexes; `view`: queries for services; `rules`: the replicated settings;
//! - `covered`: whether queries can use a segment's files; `revive`: segments that return after a drop.

mod clustering;
mod command;
mod covered;
mod deletes;
mod exclude;
mod failure;
mod needs;
mod order;
mod outcome;
mod queue;
mod record;
mod replace;
mod revive;
mod rules;
mod starts;
#[cfg(test)]
mod tests;
mod totals;
mod view;
mod worth;

pub use clustering::EndClustering;
pub(super) use clustering::{channel_deleted, partition_dropped};
pub use command::{AssignTask, FinishTask, TaskCommand, TaskReply};
pub use covered::Covered;
pub use failure::FailAttempt;
pub(super) use failure::{segment_dropped, shortened};
pub(super) use needs::follow;
pub use needs::{STATISTICS_AT_ONCE, missing_statistics};
pub use order::{OrderCompaction, QUEUED_DELETES_SINCE, QUEUED_MERGES_SINCE};
pub use outcome::{BuiltIndex, CompactedSegment, SortedSegment, TaskOutput, WrittenDeletes};
pub use queue::{ASSIGNED, SORTS, is_compaction, place_of};
pub use record::{DEFERRED_SINCE, DeferCompaction};
pub(super) use revive::{end_tasks, revive_indexes};
pub use rules::TaskRules;
pub(super) use starts::index_created;
pub(super) use totals::{counts as counts_for_indexes, put as put_index, segment_written};
pub use view::TaskView;
