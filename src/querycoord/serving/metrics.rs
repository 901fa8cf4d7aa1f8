//! The metrics of the leader's task. Only the leader updates them.

use std::sync::atomic::AtomicU64;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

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
        registry.register("round_seconds", "Duration of the last of these rounds", self.round_seconds.clone());
        registry.register("orders", "Orders to query nodes that are not complete", self.orders.clone());
    }
}
