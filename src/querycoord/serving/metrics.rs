//! Metrics of the control loop. The gauges are 0 on followers.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::action::{Action, LoadCause};

/// Milvus' task types, except `channel_move`, which counts as a `channel_grow` and a `channel_reduce` here.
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

#[derive(Debug)]
pub struct ServingCounts {
    /// Loaded collections with a vchannel that no replica serves. `None` until all collections have been checked.
    pub unserved: Option<usize>,
    /// Pending actions by Milvus task type.
    pub actions: BTreeMap<&'static str, usize>,
}

pub(super) fn count_by_task_type<'o>(actions: impl Iterator<Item = &'o Action>) -> BTreeMap<&'static str, usize> {
    let mut counts = BTreeMap::from(TASK_TYPES.map(|name| (name, 0)));
    for action in actions {
        *counts.entry(task_type(action)).or_default() += 1;
    }
    counts
}

fn task_type(action: &Action) -> &'static str {
    match action {
        Action::Load { cause: LoadCause::Drain | LoadCause::Balance, .. } => "segment_move",
        Action::Load { .. } => "segment_grow",
        Action::Release { .. } | Action::ReleaseGrowing { .. } => "segment_reduce",
        Action::LoadPart { .. } | Action::DropIndexes { .. } | Action::DefineIndex { .. } => "segment_update",
        Action::Watch { .. } => "channel_grow",
        Action::Unwatch { .. } => "channel_reduce",
        Action::Route { .. } => "leader_grow",
        Action::Unroute { .. } => "leader_reduce",
        Action::Sync { .. } | Action::PartitionStatistics { .. } => "leader_update",
    }
}

#[derive(Debug, Default)]
pub struct ServingMetrics {
    pub rounds: Counter,
    pub round_seconds: Gauge<f64, AtomicU64>,
    pub actions: Gauge,
    pub idle: Gauge,
    pub wakes: Counter,
}

impl ServingMetrics {
    pub fn register(&self, registry: &mut Registry) {
        let registry = registry.sub_registry_with_prefix("serving");
        registry.register("rounds", "Rounds that planned all loaded collections", self.rounds.clone());
        registry.register("round_seconds", "Duration of the last round over all loads", self.round_seconds.clone());
        registry.register("orders", "Unfinished query node tasks", self.actions.clone());
        registry.register(
            "idle_collections",
            "Collections that are released until their next search",
            self.idle.clone(),
        );
        registry.register("wakes", "Loads of idle collections", self.wakes.clone());
    }

    pub fn clear(&self) {
        self.round_seconds.set(0.0);
        self.actions.set(0);
        self.idle.set(0);
    }
}
