//! Metrics of the compaction planner's last round over all collections. They are 0 on all nodes but the leader.

use std::sync::atomic::AtomicU64;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// Clones share their values.
#[derive(Clone, Debug, Default)]
pub(crate) struct RoundMetrics {
    duration: Gauge<f64, AtomicU64>,
    end_time: Gauge<f64, AtomicU64>,
    segments: Gauge,
}

/// Clears the metrics when the term ends.
pub(super) struct ResetGuard(pub RoundMetrics);

impl Drop for ResetGuard {
    fn drop(&mut self) {
        self.0.duration.set(0.0);
        self.0.end_time.set(0.0);
        self.0.segments.set(0);
    }
}

impl RoundMetrics {
    pub(crate) fn register(&self, registry: &mut Registry) {
        let registry = registry.sub_registry_with_prefix("compaction_round");
        registry.register("seconds", "Duration of the last planning round over all collections", self.duration.clone());
        registry.register(
            "end_timestamp_seconds",
            "Unix time at which the last planning round ended",
            self.end_time.clone(),
        );
        registry.register("segments", "Candidates of the last planning round", self.segments.clone());
    }

    pub(super) fn record(&self, elapsed: Duration, segments: usize) {
        self.duration.set(elapsed.as_secs_f64());
        self.end_time.set(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64());
        self.segments.set(i64::try_from(segments).unwrap_or(i64::MAX));
    }
}
