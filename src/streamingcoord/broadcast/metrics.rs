//! Metrics of broadcasts.

use std::sync::Arc;
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use roost_cluster::raft_node::RaftNode;
use roost_platform::process::metrics::Metrics;
use roost_platform::process::series::{Series, on_scrape};

pub struct BroadcastMetrics {
    appends: Family<[(&'static str, &'static str); 1], Counter>,
    append_seconds: Histogram,
    seconds: Histogram,
    waiting: Gauge,
}

impl BroadcastMetrics {
    pub fn new(metrics: &Metrics, raft: Arc<dyn RaftNode>) -> Arc<Self> {
        let histogram = || Histogram::new(exponential_buckets(1e-3, 2.0, 18));
        let this = BroadcastMetrics {
            appends: Family::default(),
            append_seconds: histogram(),
            seconds: histogram(),
            waiting: Gauge::default(),
        };
        metrics.register(|registry| {
            let appends = "Appends of broadcasts to a vchannel, by outcome";
            registry.register("broadcast_appends", appends, this.appends.clone());
            let help = "Time of one append of a broadcast";
            registry.register("broadcast_append_seconds", help, this.append_seconds.clone());
            let help = "Time from acquiring a broadcast's locks to its completion";
            registry.register("broadcast_seconds", help, this.seconds.clone());
            let waiting = "Broadcasts that wait for an earlier one, on the leader";
            registry.register("broadcasts_waiting", waiting, this.waiting.clone());
            on_scrape(registry, move || total_series(raft.as_ref()));
        });
        Arc::new(this)
    }

    pub(super) fn record_append(&self, succeeded: bool, elapsed: Duration) {
        let outcome = if succeeded { "ok" } else { "failed" };
        self.appends.get_or_create(&[("outcome", outcome)]).inc();
        self.append_seconds.observe(elapsed.as_secs_f64());
    }

    pub(super) fn record_finished(&self, elapsed: Duration) {
        self.seconds.observe(elapsed.as_secs_f64());
    }

    pub(super) fn set_waiting(&self, count: usize) {
        self.waiting.set(i64::try_from(count).unwrap_or(i64::MAX));
    }
}

/// Returns the counts of the replicated state, which are the same on every node.
fn total_series(raft: &dyn RaftNode) -> Vec<Series> {
    let Ok(totals) = raft.view().and_then(|view| view.broadcasts().totals()) else { return Vec::new() };
    let counts = [
        ("broadcasts_pending", "Broadcasts that some vchannel has not acknowledged", totals.pending),
        ("broadcasts_pending_bytes", "Bytes of the messages of pending broadcasts", totals.pending_bytes),
        ("broadcasts_finished", "Finished broadcasts that are not deleted yet", totals.tombstones),
    ];
    counts.map(|(name, help, count)| Series::gauge(name, help, count as f64)).into()
}
