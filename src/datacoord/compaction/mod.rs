//! Compactions: which segments are merged or get their deletes applied, and when. Data nodes execute them like their
//! other tasks (`task`).
//!
//! - `picture`: what the policies know about segments; `read`: reads it from the replicated state;
//! - `policy`: decides what is compacted; `planner`: orders it while this node leads;
//! - `changes`: which collections have changed; `calls`: requests of users; `metrics`: the planner's rounds;
//! - `room`: how large a segment the nodes can take; `clustering`: what follows the task of a clustering;
//! - `deferred`: requests that wait for sorts and indexes; `late`: deletes that wait too long;
//! - `listing`: compactions as clients see them.

mod calls;
pub(crate) mod changes;
pub(crate) mod clustering;
mod deferred;
mod late;
mod listing;
mod metrics;
mod picture;
mod planner;
mod policy;
mod read;
mod room;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use roost_core::pb::store::TaskKind;
use roost_core::state::task::OrderCompaction;

use crate::shared::Shared;
pub(crate) use calls::{FollowedRequest, followed};
use changes::Changes;
pub(crate) use late::WaitingDeletes;
pub(super) use metrics::RoundMetrics;
use planner::Planner;
pub(crate) use read::{full_bytes, merges_automatically};

/// Maximum number of compactions in one log entry.
const ORDERS_AT_ONCE: usize = 64;
/// Maximum number of their inputs, unless a single compaction has more.
const INPUTS_AT_ONCE: usize = 512;
/// A compaction of deletes counts as at least this many inputs, because its order is compared with all segments of the
/// vchannel.
const DELETES_COUNT_MIN: usize = 64;

/// Plans compactions and ends clusterings while this node leads.
pub(crate) async fn run(shared: &Arc<Shared>, metrics: RoundMetrics, waiting: Arc<WaitingDeletes>) {
    let _leading = metrics::Leading(metrics.clone());
    tokio::join!(plan(shared, metrics, waiting), clustering::run(shared), deferred::run(shared));
}

async fn plan(shared: &Arc<Shared>, metrics: RoundMetrics, waiting: Arc<WaitingDeletes>) {
    waiting.clear();
    let changes = Changes::default();
    let feed = shared.leader.changes();
    tokio::select! {
        () = changes.listen(feed) => {}
        () = Planner::new(shared.clone(), metrics, waiting).run(&changes) => {}
    }
}

/// Divides compactions into portions for one log entry each.
fn portions(orders: Vec<OrderCompaction>) -> Vec<Vec<OrderCompaction>> {
    let mut portions: Vec<Vec<OrderCompaction>> = Vec::new();
    let mut inputs = 0;
    for order in orders {
        let own = count(&order);
        inputs += own;
        match portions.last_mut() {
            Some(last) if last.len() < ORDERS_AT_ONCE && inputs <= INPUTS_AT_ONCE => last.push(order),
            _ => {
                inputs = own;
                portions.push(vec![order]);
            }
        }
    }
    portions
}

/// Returns how many inputs the compaction counts as.
fn count(order: &OrderCompaction) -> usize {
    let least = if order.kind == i32::from(TaskKind::L0Compaction) { DELETES_COUNT_MIN } else { 0 };
    order.inputs.len().max(least)
}
