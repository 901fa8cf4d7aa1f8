//! The metrics of the leader's task. Its gauges are 0 on all other nodes.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::order::{Order, Purpose};

/// Milvus' types of tasks. It also has `channel_move`, which is a `channel_grow` and a `channel_reduce` here.
const TASK_TYPES: [&str; 9] = [
    "segment_grow",
    "segment_reduce",
    "segment_move",
    "segment_update",
    "channel_grow",
    "channel_reduce",
    "leader_grow",
    "leader_reduce",
    "leader_update",
];

/// What the leader's loop knows at one moment.
#[derive(Debug)]
pub struct ServingCounts {
    /// Loaded collections with a vchannel for which no replica answers. `None` until all collections were checked.
    pub unserved: Option<usize>,
    /// Orders that are not complete, by Milvus' type of task.
    pub orders: BTreeMap<&'static str, usize>,
}

pub(super) fn by_task_type<'o>(orders: impl Iterator<Item = &'o Order>) -> BTreeMap<&'static str, usize> {
    let mut counts = BTreeMap::from(TASK_TYPES.map(|name| (name, 0)));
    orders.for_each(|order| *counts.entry(task_type(order)).or_default() += 1);
    counts
}

fn task_type(order: &Order) -> &'static str {
    match order {
        Order::Load { purpose: Purpose::Drain | Purpose::Balance, .. } => "segment_move",
        Order::Load { .. } => "segment_grow",
        Order::Release { .. } | Order::ReleaseGrowing { .. } => "segment_reduce",
        Order::Complete { .. } | Order::DropIndexes { .. } | Order::Define { .. } => "segment_update",
        Order::Watch { .. } => "channel_grow",
        Order::Unwatch { .. } => "channel_reduce",
        Order::Route { .. } => "leader_grow",
        Order::Unroute { .. } => "leader_reduce",
        Order::Sync { .. } | Order::PartitionStatistics { .. } => "leader_update",
    }
}

#[derive(Debug, Default)]
pub struct Metrics {
    pub rounds: Counter,
    pub round_seconds: Gauge<f64, AtomicU64>,
    pub orders: Gauge,
}

impl Metrics {
    pub fn register(&self, registry: &mut Registry) {
        let registry = registry.sub_registry_with_prefix("serving");
        registry.register("rounds", "Rounds that planned all loaded collections", self.rounds.clone());
        registry.register("round_seconds", "Duration of the last round over all loads", self.round_seconds.clone());
        registry.register("orders", "Orders to query nodes that are not complete", self.orders.clone());
    }

    pub fn clear(&self) {
        self.round_seconds.set(0.0);
        self.orders.set(0);
    }
}
