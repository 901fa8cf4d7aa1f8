//! The commands with which the leader queues, assigns and completes data node tasks, and their replies.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::clustering::EndClustering;
use super::compaction::{self, CompactionSpec};
use super::failure::FailAttempt;
use super::manifests::ManifestUpdate;
use super::manual::{self, DeferCompaction};
use super::outcome::{self, TaskOutput};
use super::rules::TaskRules;
use super::{backfill, queue, trigger};
use crate::state::cluster::worker::{Feature, use_feature};
use crate::state::engine::context::{CommandContext, CommandResult};
use crate::state::engine::reply::Reply;

/// The Raft log stores variants by index: only append variants, never reorder, change or remove them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TaskCommand {
    Assign(AssignTask),
    Finish(FinishTask),
    /// The node reports that the task failed, or the task is no longer needed.
    Fail {
        id: i64,
        attempt: i64,
        reason: String,
    },
    /// Backfills an index: queues builds for the next batch of segments that predate it.
    Start {
        collection_id: i64,
        index_id: i64,
    },
    /// Queues compactions that the leader planned.
    Compact(Vec<CompactionSpec>),
    /// Queues the tasks of a manual compaction, and records it so that the user can query its state.
    BeginCompaction {
        collection_id: i64,
        plans: Vec<CompactionSpec>,
    },
    /// Aborts a compaction or sort that no node has finished in several attempts.
    Abandon {
        id: i64,
        attempt: i64,
    },
    FailAttempt(FailAttempt),
    /// Queues tasks for the text and JSON statistics that these segments lack.
    Statistics {
        segments: Vec<i64>,
    },
    EndClustering(EndClustering),
    Configure(TaskRules),
    /// Rules out a rollback to Milvus 2.6, before a node builds an index in a version that 2.6 cannot read.
    UseNewIndexVersion,
    DeferCompaction(DeferCompaction),
    /// The leader has queued the tasks of this deferred compaction.
    EndDeferral {
        id: i64,
    },
    /// Finishes a task whose result is listed in new manifests of Storage V3 segments.
    FinishWithManifests(FinishTask, Vec<ManifestUpdate>),
    /// Rules out a rollback to Milvus 2.6, because the operator has turned Storage V3 on.
    UseStorageV3,
}

/// Variants are stored by index: only append them, never reorder, change or remove them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TaskReply {
    /// The task is assigned to the node. The task's row contains the details.
    Assigned { attempt: i64 },
    /// The task is finished, belongs to a later attempt, or is no longer needed.
    Gone,
    /// The result was accepted.
    Done,
    Started {
        /// Whether the index backfill has segments left to check.
        more: bool,
    },
    /// The id of each queued task, or 0 if one of its inputs is missing, busy or ineligible.
    Planned { tasks: Vec<i64> },
    /// The manual compaction's id (-1 if there is nothing to compact), and its task ids as in `Planned`.
    Begun { id: i64, tasks: Vec<i64> },
    /// The task stays queued, because it conflicts with another task.
    Held,
    /// A segment has changed since the task was assigned. The result was discarded and the task requeued.
    Outdated,
}

/// Assigns a task to a node as a new attempt with fresh file ids. Results of earlier attempts are then rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignTask {
    pub id: i64,
    pub node: i64,
    /// The revision of the key space at which the node registered.
    pub node_revision: i64,
    /// Maximum number of binlog ids that the node may need.
    pub log_id_count: u32,
}

/// Reports that a node has finished a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinishTask {
    pub id: i64,
    pub attempt: i64,
    pub output: TaskOutput,
}

impl TaskCommand {
    /// Returns the name for metrics and traces.
    pub fn name(&self) -> &'static str {
        match self {
            TaskCommand::Assign(_) => "give_work",
            TaskCommand::Finish(_) | TaskCommand::FinishWithManifests(..) => "finish_work",
            TaskCommand::Fail { .. } => "fail_work",
            TaskCommand::Start { .. } => "start_index",
            TaskCommand::Compact(_) => "order_compactions",
            TaskCommand::BeginCompaction { .. } => "begin_compaction",
            TaskCommand::Abandon { .. } => "give_up_work",
            TaskCommand::FailAttempt(_) => "fail_attempt",
            TaskCommand::Statistics { .. } => "order_statistics",
            TaskCommand::EndClustering(_) => "end_clustering",
            TaskCommand::Configure(_) => "configure_tasks",
            TaskCommand::UseNewIndexVersion => "use_new_index_version",
            TaskCommand::DeferCompaction(_) => "defer_compaction",
            TaskCommand::EndDeferral { .. } => "end_deferral",
            TaskCommand::UseStorageV3 => "use_storage_v3",
        }
    }

    pub(crate) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> CommandResult {
        match self {
            TaskCommand::Assign(command) => queue::assign(ctx, command),
            TaskCommand::Finish(command) => outcome::finish(ctx, command, &[]),
            TaskCommand::FinishWithManifests(command, updates) => outcome::finish(ctx, command, updates),
            TaskCommand::UseStorageV3 => use_feature(ctx, Feature::StorageV3).map(|()| TaskReply::Done),
            TaskCommand::Fail { id, attempt, reason } => outcome::fail(ctx, *id, *attempt, reason),
            TaskCommand::Start { collection_id, index_id } => backfill::step(ctx, *collection_id, *index_id),
            TaskCommand::Compact(plans) => compaction::enqueue_all(ctx, plans),
            TaskCommand::BeginCompaction { collection_id, plans } => {
                compaction::begin_manual(ctx, *collection_id, plans)
            }
            TaskCommand::Abandon { id, attempt } => outcome::abort(ctx, *id, *attempt),
            TaskCommand::FailAttempt(command) => command.apply(ctx),
            TaskCommand::Statistics { segments } => trigger::enqueue_statistics(ctx, segments),
            TaskCommand::EndClustering(command) => command.apply(ctx),
            TaskCommand::Configure(rules) => rules.apply(ctx),
            TaskCommand::UseNewIndexVersion => use_feature(ctx, Feature::NewIndexVersion).map(|()| TaskReply::Done),
            TaskCommand::DeferCompaction(command) => command.apply(ctx),
            TaskCommand::EndDeferral { id } => manual::end_deferral(ctx.txn, *id),
        }
        .map(Reply::Task)
    }
}

impl fmt::Display for TaskCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TaskCommand::Assign(AssignTask { id, node, .. }) => write!(f, "give work {id} to node {node}"),
            TaskCommand::Finish(FinishTask { id, attempt, .. }) => write!(f, "finish work {id} attempt={attempt}"),
            TaskCommand::FinishWithManifests(FinishTask { id, attempt, .. }, updates) => {
                write!(f, "finish work {id} attempt={attempt} manifests={}", updates.len())
            }
            TaskCommand::UseStorageV3 => write!(f, "use Storage V3"),
            TaskCommand::Fail { id, attempt, reason } => {
                write!(f, "fail work {id} attempt={attempt}: {}", reason.escape_debug())
            }
            TaskCommand::Start { collection_id, index_id } => {
                write!(f, "start index {index_id} collection={collection_id}")
            }
            TaskCommand::Compact(plans) => compaction::fmt_specs(f, plans),
            TaskCommand::BeginCompaction { collection_id, plans } => {
                write!(f, "begin compaction collection={collection_id}: ")?;
                compaction::fmt_specs(f, plans)
            }
            TaskCommand::Abandon { id, attempt } => write!(f, "give up work {id} attempt={attempt}"),
            TaskCommand::FailAttempt(FailAttempt { id, attempt, reason, is_final }) => {
                write!(f, "fail attempt {attempt} of work {id} is_final={is_final}: {}", reason.escape_debug())
            }
            TaskCommand::Statistics { segments } => write!(f, "order statistics ids={segments:?}"),
            TaskCommand::EndClustering(EndClustering { vchannel, partition_id, version, .. }) => {
                write!(f, "end clustering {version} {} partition={partition_id}", vchannel.escape_debug())
            }
            TaskCommand::Configure(rules) => write!(f, "configure tasks {rules:?}"),
            TaskCommand::UseNewIndexVersion => write!(f, "use a new index version"),
            TaskCommand::DeferCompaction(command) => write!(f, "defer compaction collection={}", command.collection_id),
            TaskCommand::EndDeferral { id } => write!(f, "end the deferral of compaction {id}"),
        }
    }
}
