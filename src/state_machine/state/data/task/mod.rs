//! Data node tasks on segments: sorts, index builds, text and JSON statistics, and compactions.
//!
//! Writing a segment or creating an index also queues the resulting tasks, so nothing has to scan for work. The leader
//! assigns tasks to nodes (`datacoord/task`) and records their results. Each of its commands has a file; they share:
//!
//! - `queue`: the task queue; `trigger`: queues a segment's next tasks; `attempt`, `end`: a task's start and end;
//! - `compaction`: queues planned and manual compactions; `exclusion`: which of them must not run concurrently;
//! - `deletes`: the targets of L0 compactions; `manual`: the records of manual compactions;
//! - `output`: task results; `replace`: replaces input segments with their outputs; `manifests`: Storage V3;
//! - `failure`: failed attempts; `clustering`: the statistics of clustered partitions;
//! - `threshold`: which segments are large enough for an index; `totals`: index progress;
//! - `view`: queries for services; `rules`: the replicated settings;
//! - `coverage`: whether a segment is indexed and can be served; `revive`: segments of undropped collections;
//! - `function_outputs`: which segments await the backfill of a function.

mod abandon;
mod assign;
mod attempt;
mod begin_compaction;
mod clustering;
mod compaction;
mod coverage;
mod defer_compaction;
mod deletes;
mod end;
mod end_clustering;
mod end_deferral;
mod exclusion;
mod fail;
mod fail_attempt;
mod failure;
mod finish;
mod function_outputs;
mod manifests;
mod manual;
mod output;
mod plan_compactions;
mod queue;
mod queue_statistics;
mod replace;
mod revive;
mod rules;
mod start_index;
#[cfg(test)]
mod tests;
mod threshold;
mod totals;
mod trigger;
mod use_new_index_version;
mod use_storage_v3;
mod view;

pub use abandon::AbandonTask;
pub use assign::{AssignOutcome, AssignTask};
pub use begin_compaction::BeginCompaction;
pub(crate) use clustering::{on_channel_deleted, on_partition_dropped};
pub use compaction::CompactionSpec;
pub use coverage::IndexCoverage;
pub use defer_compaction::DeferCompaction;
pub use end_clustering::EndClustering;
pub use end_deferral::EndDeferral;
pub use fail::FailTask;
pub use fail_attempt::FailAttempt;
pub(crate) use failure::on_segment_dropped;
pub use failure::truncate_reason;
pub use finish::{FinishOutcome, FinishTask, FinishTaskWithManifests};
pub use function_outputs::{FunctionOutput, FunctionOutputs};
pub use manifests::ManifestUpdate;
pub use output::{BuiltIndex, CompactedSegment, SortedSegment, TaskOutput, WrittenDeletes};
pub use plan_compactions::PlanCompactions;
pub use queue::{RANK_ASSIGNED, RANK_URGENT, is_compaction, kind_rank};
pub use queue_statistics::{QueueStatistics, STATISTICS_BATCH_SIZE};
pub(crate) use revive::{end_tasks, revive_indexes};
pub use rules::TaskRules;
pub use start_index::StartIndex;
pub(crate) use start_index::on_index_created;
pub(crate) use threshold::IndexCandidate;
pub use threshold::has_no_files;
pub(crate) use totals::{is_indexable, on_segment_written, put as put_index};
pub(crate) use trigger::enqueue_next;
pub use trigger::missing_statistics;
pub use use_new_index_version::UseNewIndexVersion;
pub use use_storage_v3::UseStorageV3;
pub use view::TaskView;

use crate::state::engine::registry::{commands, outcomes, replies};

commands! {
    pub enum TaskCommand in Command {
        0 => Assign(AssignTask),
        1 => Finish(FinishTask),
        2 => Fail(FailTask),
        3 => Start(StartIndex),
        4 => Compact(PlanCompactions),
        5 => BeginCompaction(BeginCompaction),
        6 => Abandon(AbandonTask),
        7 => FailAttempt(FailAttempt),
        8 => Statistics(QueueStatistics),
        9 => EndClustering(EndClustering),
        10 => Configure(TaskRules),
        11 => UseNewIndexVersion(UseNewIndexVersion),
        12 => DeferCompaction(DeferCompaction),
        13 => EndDeferral(EndDeferral),
        14 => FinishWithManifests(FinishTaskWithManifests),
        15 => UseStorageV3(UseStorageV3),
    }
}

replies! {
    pub enum TaskReply in Reply::Task {
        /// The task is assigned to the node. The task's row contains the details.
        0 => Assigned { attempt: i64 },
        /// The task is finished, belongs to a later attempt, or is no longer needed.
        1 => Gone,
        /// The result was accepted.
        2 => Done,
        3 => Started {
            /// Whether the index backfill has segments left to check.
            more: bool,
        },
        /// The id of each queued task, or 0 if one of its inputs is missing, busy or ineligible.
        4 => Planned { tasks: Vec<i64> },
        /// The manual compaction's id (-1 if there is nothing to compact), and its task ids as in `Planned`.
        5 => Begun { id: i64, tasks: Vec<i64> },
        /// The task stays queued, because it conflicts with another task.
        6 => Held,
        /// A segment has changed since the task was assigned. The result was discarded and the task requeued.
        7 => Outdated,
    }
}

outcomes! {
    /// The reply of a command whose task or compaction may have ended meanwhile.
    pub enum TaskOutcome of TaskReply {
        Done,
        Gone,
    }
}
