//! Assigns a task to a data node, unless it must wait or has nothing left to do.

use std::fmt;

use roost_machine::kv::Txn;
use serde::{Deserialize, Serialize};

use super::end::{drop_inputs, end};
use super::queue::{RANK_ASSIGNED, is_compaction, live_inputs, rank};
use super::{TaskReply, attempt, deletes, exclusion, totals, trigger};
use crate::error::Rejection;
use crate::pb::common::IndexState;
use crate::pb::store::{self, CompactionPlanState, TaskKind};
use crate::state::cluster::id;
use crate::state::data::garbage;
use crate::state::engine::limits::MAX_BINLOG_IDS;
use crate::state::engine::registry::outcomes;
use crate::state::engine::tables::{SEGMENT_INDEXES, TASK_QUEUE, TASKS};
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// The number of ids preallocated for the output segments of a compaction.
const OUTPUT_IDS: u32 = 10_000;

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

outcomes! {
    pub enum AssignOutcome of TaskReply {
        Assigned { attempt: i64 },
        /// The task has succeeded without a node.
        Done,
        Gone,
        Held,
    }
}

impl Apply for AssignTask {
    const NAME: &'static str = "give_work";
    type Reply = AssignOutcome;

    fn flags(&self) -> Flags {
        // A task has up to 4,096 inputs, and deletes apply to all segments of their partition.
        Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<AssignOutcome, ApplyError> {
        if self.node <= 0 || self.log_id_count > MAX_BINLOG_IDS {
            let detail = format!("work {} for node {} with {} ids", self.id, self.node, self.log_id_count);
            return Err(Rejection::invalid(detail).into());
        }
        let Some(mut task) = TASKS.get(ctx.txn, &self.id)? else { return Ok(AssignOutcome::Gone) };
        let Some(segments) = live_inputs(ctx.txn, &task)? else {
            end(ctx, &task, CompactionPlanState::Failed, Vec::new())?;
            return Ok(AssignOutcome::Gone);
        };
        if exclusion::is_blocked(ctx.txn, &task, ctx.rules)? {
            if exclusion::needs_turn(&task, ctx.rules) {
                take_turn(ctx.txn, &task);
            }
            return Ok(AssignOutcome::Held);
        }
        if trigger::skip_index(ctx, &task, &segments)? {
            end(ctx, &task, CompactionPlanState::Completed, Vec::new())?;
            return Ok(AssignOutcome::Done);
        }
        if task.kind() == TaskKind::L0Compaction {
            match deletes::targets(ctx, &segments)? {
                Some(targets) if targets.is_empty() => {
                    drop_inputs(ctx, segments, &[])?;
                    end(ctx, &task, CompactionPlanState::Completed, Vec::new())?;
                    return Ok(AssignOutcome::Done);
                }
                Some(targets) => task.targets = targets,
                None => {
                    end(ctx, &task, CompactionPlanState::Failed, Vec::new())?;
                    return Ok(AssignOutcome::Gone);
                }
            }
        }
        self.start_attempt(ctx, &mut task)?;
        Ok(AssignOutcome::Assigned { attempt: task.attempt })
    }
}

impl fmt::Display for AssignTask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "give work {} to node {}", self.id, self.node)
    }
}

impl AssignTask {
    /// Records the node and the time of a new attempt, and reserves its ids.
    fn start_attempt(&self, ctx: &mut CommandContext<'_, '_>, task: &mut store::Task) -> Result<(), ApplyError> {
        TASK_QUEUE.delete(ctx.txn, &(rank(task), task.id));
        task.attempt = task.attempt.saturating_add(1);
        task.node = self.node;
        task.node_revision = self.node_revision;
        task.given_index = ctx.index;
        task.assigned_ms = ctx.now_ms;
        task.expiry_rule = attempt::expiry_rule(ctx, task)?;
        task.schema_version = attempt::schema_version(ctx, task)?;
        task.logs = self.log_id_count.into();
        task.first_log = if self.log_id_count == 0 { 0 } else { id::alloc(ctx, self.log_id_count)? };
        // After a restore, the original cluster may already have written files under the task's id.
        let is_inherited = ctx.rules.records_first_id() && task.id < garbage::first_id(ctx.txn)?;
        if is_compaction(task.kind()) || task.kind() == TaskKind::Sort || task.attempt > 1 || is_inherited {
            task.plan_id = id::alloc(ctx, 1)?;
        }
        if matches!(task.kind(), TaskKind::Merge | TaskKind::Cluster) {
            task.first_segment = id::alloc(ctx, OUTPUT_IDS)?;
            task.segments = OUTPUT_IDS.into();
        }
        if task.kind() == TaskKind::Sort {
            exclusion::register(ctx.txn, task);
        }
        TASK_QUEUE.put(ctx.txn, &(RANK_ASSIGNED, task.id), &store::Present {});
        TASKS.put(ctx.txn, &task.id, task);
        let key = (task.segment_id, task.index_id);
        if let Some(mut row) = SEGMENT_INDEXES.get(ctx.txn, &key)?.filter(|row| row.build_id == task.id) {
            row.state = IndexState::InProgress.into();
            totals::put(ctx.txn, &row)?;
        }
        Ok(())
    }
}

fn take_turn(txn: &mut Txn<'_>, sort: &store::Task) {
    exclusion::register(txn, sort);
    TASKS.put(txn, &sort.id, &store::Task { has_turn: true, ..sort.clone() });
}
