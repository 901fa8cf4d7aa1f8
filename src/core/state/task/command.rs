//! The leader's commands about the work of data nodes.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::clustering::EndClustering;
use super::failure::FailAttempt;
use super::order::{self, OrderCompaction};
use super::outcome::{self, WorkOutput};
use super::{needs, queue, starts};
use crate::state::context::{CommandContext, Outcome};
use crate::state::reply::Reply;

/// The log stores variants by index: only append variants, never reorder, change or remove them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BuildCommand {
    Give(AssignWork),
    Finish(FinishWork),
    /// The node reports that the work failed, or the work is no longer needed.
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
}

/// Variants are stored by index: only append them, never reorder, change or remove them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BuildReply {
    /// The node has the work. Its row contains the details.
    Given { attempt: i64 },
    /// The work is finished, belongs to a later attempt, or is no longer needed.
    Gone,
    /// The result was accepted.
    Done,
    Started {
        /// Whether some segments are still unchecked.
        more: bool,
    },
    /// The ids of the works. 0 if an input is gone, busy or unfit.
    Ordered { works: Vec<i64> },
    /// The id of a user's compaction, and of its works as in `Ordered`. -1 if there is nothing to compact.
    Begun { id: i64, works: Vec<i64> },
    /// The work waits, because it must not run at the same time as another one.
    Held,
    /// A segment has changed since the node got the work. The result was ignored, and the work is queued again.
    Outdated,
}

/// Assigns a work to a node as a new attempt, with its own ids for files. Results of earlier attempts are then
/// rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignWork {
    pub id: i64,
    pub node: i64,
    /// The revision of the key space at which the node registered.
    pub node_revision: i64,
    /// Maximum number of ids that the node may need for files.
    pub logs: u32,
}

/// A node has finished a work.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinishWork {
    pub id: i64,
    pub attempt: i64,
    pub made: WorkOutput,
}

impl BuildCommand {
    /// Returns the name for metrics and traces.
    pub fn name(&self) -> &'static str {
        match self {
            BuildCommand::Give(_) => "give_work",
            BuildCommand::Finish(_) => "finish_work",
            BuildCommand::Fail { .. } => "fail_work",
            BuildCommand::Start { .. } => "start_index",
            BuildCommand::Compact(_) => "order_compactions",
            BuildCommand::BeginCompaction { .. } => "begin_compaction",
            BuildCommand::GiveUp { .. } => "give_up_work",
            BuildCommand::FailAttempt(_) => "fail_attempt",
            BuildCommand::Statistics { .. } => "order_statistics",
            BuildCommand::EndClustering(_) => "end_clustering",
        }
    }

    /// Returns the apply version that all members need before this command may be proposed.
    pub fn min_apply_version(&self) -> u32 {
        match self {
            BuildCommand::FailAttempt(_) | BuildCommand::Statistics { .. } | BuildCommand::EndClustering(_) => 10,
            _ => 9,
        }
    }

    pub(in crate::state) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Outcome {
        match self {
            BuildCommand::Give(command) => queue::give(ctx, command),
            BuildCommand::Finish(FinishWork { id, attempt, made }) => outcome::finish(ctx, *id, *attempt, made),
            BuildCommand::Fail { id, attempt, reason } => outcome::fail(ctx, *id, *attempt, reason),
            BuildCommand::Start { collection_id, index_id } => starts::go_on(ctx, *collection_id, *index_id),
            BuildCommand::Compact(orders) => order::compact(ctx, orders),
            BuildCommand::BeginCompaction { collection_id, orders } => order::begin(ctx, *collection_id, orders),
            BuildCommand::GiveUp { id, attempt } => outcome::give_up(ctx, *id, *attempt),
            BuildCommand::FailAttempt(command) => command.apply(ctx),
            BuildCommand::Statistics { segments } => needs::order_statistics(ctx, segments),
            BuildCommand::EndClustering(command) => command.apply(ctx),
        }
        .map(Reply::Build)
    }
}

impl fmt::Display for BuildCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            BuildCommand::Give(AssignWork { id, node, .. }) => write!(f, "give work {id} to node {node}"),
            BuildCommand::Finish(FinishWork { id, attempt, .. }) => write!(f, "finish work {id} attempt={attempt}"),
            BuildCommand::Fail { id, attempt, reason } => {
                write!(f, "fail work {id} attempt={attempt}: {}", reason.escape_debug())
            }
            BuildCommand::Start { collection_id, index_id } => {
                write!(f, "start index {index_id} collection={collection_id}")
            }
            BuildCommand::Compact(orders) => order::describe(f, orders),
            BuildCommand::BeginCompaction { collection_id, orders } => {
                write!(f, "begin compaction collection={collection_id}: ")?;
                order::describe(f, orders)
            }
            BuildCommand::GiveUp { id, attempt } => write!(f, "give up work {id} attempt={attempt}"),
            BuildCommand::FailAttempt(FailAttempt { id, attempt, reason, is_final }) => {
                write!(f, "fail attempt {attempt} of work {id} is_final={is_final}: {}", reason.escape_debug())
            }
            BuildCommand::Statistics { segments } => write!(f, "order statistics ids={segments:?}"),
            BuildCommand::EndClustering(EndClustering { vchannel, partition_id, version, .. }) => {
                write!(f, "end clustering {version} {} partition={partition_id}", vchannel.escape_debug())
            }
        }
    }
}
