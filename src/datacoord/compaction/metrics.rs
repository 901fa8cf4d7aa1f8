//! The planner's metrics. They describe its last round over all collections, and are 0 on all nodes but the leader.

use std::sync::atomic::AtomicU64;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// Clones share their values.
#[derive(Clone, Debug, Default)]
pub(crate) struct RoundMetrics {
    seconds: Gauge<f64, AtomicU64>,
    ended: Gauge<f64, AtomicU64>,
    segments: Gauge,
}

/// Clears the metrics when the term ends.
pub(super) struct Leading(pub RoundMetrics);

impl Drop for Leading {
    fn drop(&mut self) {
        self.0.seconds.set(0.0);
        self.0.ended.set(0.0);
        self.0.segments.set(0);
    }
}

impl RoundMetrics {
    pub(crate) fn register(&self, registry: &mut Registry) {
        let registry = registry.sub_registry_with_prefix("compaction_round");
        registry.register("seconds", "Duration of the last planning round over all collections", self.seconds.clone());
        registry.register(
            "end_timestamp_seconds",
            "Unix time at which the last planning round ended",
            self.ended.clone(),
        );
        registry.register("segments", "Candidates of the last planning round", self.segments.clone());
    }

    pub(super) fn record(&self, took: Duration, segments: usize) {
        self.seconds.set(took.as_secs_f64());
        self.ended.set(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64());
        self.segments.set(i64::try_from(segments).unwrap_or(i64::MAX));
    }
}
