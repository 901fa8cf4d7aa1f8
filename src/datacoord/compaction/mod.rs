//! Compaction planning: which segments are merged or have deletes applied, and when. Data nodes execute compactions
//! like any other task (see `task`).
//!
//! - `summary`: the segment metadata that the policies need; `read`: builds it from the replicated state;
//! - `policy`: decides what to compact; `planner`: proposes those compactions on the leader;
//! - `changes`: tracks changed collections; `calls`: manual compaction RPCs; `metrics`: planner metrics;
//! - `capacity`: the largest segment that the nodes can handle; `clustering`: finalizes clustering compactions;
//! - `deferred`: requests that wait for sorts and index builds; `backlog`: deletes and backfills that wait;
//! - `listing`: lists compaction plans for clients; `explain`: why a segment is not compacted.

mod backlog;
mod calls;
mod capacity;
pub(crate) mod changes;
pub(crate) mod clustering;
mod deferred;
mod explain;
mod listing;
mod metrics;
mod planner;
mod policy;
mod read;
mod summary;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use roost_state_machine::pb::store::TaskKind;
use roost_state_machine::state::data::task::CompactionSpec;

use crate::context::TermContext;
pub(crate) use backlog::Backlog;
pub(crate) use calls::{ManualCompactionStatus, manual_status};
use changes::ChangeTracker;
pub(crate) use explain::why_not_compacted;
pub(super) use metrics::RoundMetrics;
use planner::Planner;
pub(crate) use read::max_segment_bytes;

/// Maximum number of compactions in one Raft log entry.
const BATCH_TASKS_MAX: usize = 64;
/// Maximum number of input segments in one Raft log entry, unless a single compaction has more.
const BATCH_INPUTS_MAX: usize = 512;
/// An L0 compaction counts as at least this many inputs, because it is checked against every segment of the vchannel.
const L0_WEIGHT_MIN: usize = 64;

/// Plans compactions and finalizes clusterings while this node is the leader.
pub(crate) async fn run(ctx: &Arc<TermContext>, metrics: RoundMetrics, backlog: Arc<Backlog>) {
    let _guard = metrics::ResetGuard(metrics.clone());
    tokio::join!(run_planner(ctx, metrics, backlog), clustering::run(ctx), deferred::run(ctx));
}

async fn run_planner(ctx: &Arc<TermContext>, metrics: RoundMetrics, backlog: Arc<Backlog>) {
    backlog.clear();
    let changes = ChangeTracker::default();
    let feed = ctx.leader.changes();
    tokio::select! {
        () = changes.listen(feed) => {}
        () = Planner::new(ctx.clone(), metrics, backlog).run(&changes) => {}
    }
}

/// Splits compactions into batches of one Raft log entry each.
fn into_batches(specs: Vec<CompactionSpec>) -> Vec<Vec<CompactionSpec>> {
    let mut batches: Vec<Vec<CompactionSpec>> = Vec::new();
    let mut inputs = 0;
    for spec in specs {
        let weight = input_weight(&spec);
        inputs += weight;
        match batches.last_mut() {
            Some(last) if last.len() < BATCH_TASKS_MAX && inputs <= BATCH_INPUTS_MAX => last.push(spec),
            _ => {
                inputs = weight;
                batches.push(vec![spec]);
            }
        }
    }
    batches
}

fn input_weight(spec: &CompactionSpec) -> usize {
    let min = if spec.kind == i32::from(TaskKind::L0Compaction) { L0_WEIGHT_MIN } else { 0 };
    spec.inputs.len().max(min)
}
