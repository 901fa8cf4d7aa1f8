//! The leader's commands about the tasks of data nodes.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::clustering::EndClustering;
use super::failure::FailAttempt;
use super::order::{self, OrderCompaction};
use super::outcome::{self, TaskOutput};
use super::record::{self, DeferCompaction};
use super::rules::TaskRules;
use super::{needs, queue, starts};
use crate::state::context::{CommandContext, Outcome};
use crate::state::reply::Reply;
use crate::state::worker::{Feature, begin_use};

/// The log stores variants by index: only append variants, never reorder, change or remove them.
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
    /// Checks more of the segments that are older than an index.
    Start {
        collection_id: i64,
        index_id: i64,
    },
    /// Queues compactions that the leader planned.
    Compact(Vec<OrderCompaction>),
    /// Queues the compactions that a user requested, and records them for questions about their state.
    BeginCompaction {
        collection_id: i64,
        orders: Vec<OrderCompaction>,
    },
    /// No node has finished the compaction or the sort in several attempts.
    GiveUp {
        id: i64,
        attempt: i64,
    },
    FailAttempt(FailAttempt),
    /// Queues the statistics of texts and JSON that these segments lack.
    Statistics {
        segments: Vec<i64>,
    },
    EndClustering(EndClustering),
    Configure(TaskRules),
    /// Ends the way back to Milvus 2.6, before a node builds an index in a version that 2.6 cannot read.
    UseNewIndexVersion,
    DeferCompaction(DeferCompaction),
    /// The leader has ordered the tasks of this deferred compaction.
    EndDeferral {
        id: i64,
    },
}

/// Variants are stored by index: only append them, never reorder, change or remove them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TaskReply {
    /// The node has the task. Its row contains the details.
    Assigned { attempt: i64 },
    /// The task is finished, belongs to a later attempt, or is no longer needed.
    Gone,
    /// The result was accepted.
    Done,
    Started {
        /// Whether some segments are still unchecked.
        more: bool,
    },
    /// The ids of the tasks. 0 if an input is gone, busy or unfit.
    Ordered { tasks: Vec<i64> },
    /// The id of a user's compaction, and of its tasks as in `Ordered`. -1 if there is nothing to compact.
    Begun { id: i64, tasks: Vec<i64> },
    /// The task waits, because it must not run at the same time as another one.
    Held,
    /// A segment has changed since the node got the task. The result was ignored, and the task is queued again.
    Outdated,
}

/// Assigns a task to a node as a new attempt, with its own ids for files. Results of earlier attempts are then
/// rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignTask {
    pub id: i64,
    pub node: i64,
    /// The revision of the key space at which the node registered.
    pub node_revision: i64,
    /// Maximum number of ids that the node may need for files.
    pub logs: u32,
}

/// A node has finished a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinishTask {
    pub id: i64,
    pub attempt: i64,
    pub made: TaskOutput,
}

impl TaskCommand {
    /// Returns the name for metrics and traces.
    pub fn name(&self) -> &'static str {
        match self {
            TaskCommand::Assign(_) => "give_work",
            TaskCommand::Finish(_) => "finish_work",
            TaskCommand::Fail { .. } => "fail_work",
            TaskCommand::Start { .. } => "start_index",
            TaskCommand::Compact(_) => "order_compactions",
            TaskCommand::BeginCompaction { .. } => "begin_compaction",
            TaskCommand::GiveUp { .. } => "give_up_work",
            TaskCommand::FailAttempt(_) => "fail_attempt",
            TaskCommand::Statistics { .. } => "order_statistics",
            TaskCommand::EndClustering(_) => "end_clustering",
            TaskCommand::Configure(_) => "configure_tasks",
            TaskCommand::UseNewIndexVersion => "use_new_index_version",
            TaskCommand::DeferCompaction(_) => "defer_compaction",
            TaskCommand::EndDeferral { .. } => "end_deferral",
        }
    }

    pub(in crate::state) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Outcome {
        match self {
            TaskCommand::Assign(command) => queue::assign(ctx, command),
            TaskCommand::Finish(FinishTask { id, attempt, made }) => outcome::finish(ctx, *id, *attempt, made),
            TaskCommand::Fail { id, attempt, reason } => outcome::fail(ctx, *id, *attempt, reason),
            TaskCommand::Start { collection_id, index_id } => starts::go_on(ctx, *collection_id, *index_id),
            TaskCommand::Compact(orders) => order::compact(ctx, orders),
            TaskCommand::BeginCompaction { collection_id, orders } => order::begin(ctx, *collection_id, orders),
            TaskCommand::GiveUp { id, attempt } => outcome::give_up(ctx, *id, *attempt),
            TaskCommand::FailAttempt(command) => command.apply(ctx),
            TaskCommand::Statistics { segments } => needs::order_statistics(ctx, segments),
            TaskCommand::EndClustering(command) => command.apply(ctx),
            TaskCommand::Configure(rules) => rules.apply(ctx),
            TaskCommand::UseNewIndexVersion => begin_use(ctx, Feature::NewIndexVersion).map(|()| TaskReply::Done),
            TaskCommand::DeferCompaction(command) => command.apply(ctx),
            TaskCommand::EndDeferral { id } => record::end_deferral(ctx.txn, *id),
        }
        .map(Reply::Task)
    }
}

impl fmt::Display for TaskCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TaskCommand::Assign(AssignTask { id, node, .. }) => write!(f, "give work {id} to node {node}"),
            TaskCommand::Finish(FinishTask { id, attempt, .. }) => write!(f, "finish work {id} attempt={attempt}"),
            TaskCommand::Fail { id, attempt, reason } => {
                write!(f, "fail work {id} attempt={attempt}: {}", reason.escape_debug())
            }
            TaskCommand::Start { collection_id, index_id } => {
                write!(f, "start index {index_id} collection={collection_id}")
            }
            TaskCommand::Compact(orders) => order::describe(f, orders),
            TaskCommand::BeginCompaction { collection_id, orders } => {
                write!(f, "begin compaction collection={collection_id}: ")?;
                order::describe(f, orders)
            }
            TaskCommand::GiveUp { id, attempt } => write!(f, "give up work {id} attempt={attempt}"),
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
