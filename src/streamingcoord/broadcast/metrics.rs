//! Metrics of broadcasts.

use std::sync::Arc;
use std::time::Duration;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use roost_core::cluster::replica::Replica;
use roost_core::process::metrics::Metrics;
use roost_core::process::series::{Series, on_scrape};

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Outcome {
    outcome: &'static str,
}

/// Metrics of the leader's work on broadcasts.
pub struct BroadcastMetrics {
    appends: Family<Outcome, Counter>,
    append_seconds: Histogram,
    seconds: Histogram,
    waiting: Gauge,
}

impl BroadcastMetrics {
    pub fn new(metrics: &Metrics, replica: Arc<dyn Replica>) -> Arc<Self> {
        let histogram = || Histogram::new(exponential_buckets(1e-3, 2.0, 18));
        let own = BroadcastMetrics {
            appends: Family::default(),
            append_seconds: histogram(),
            seconds: histogram(),
            waiting: Gauge::default(),
        };
        metrics.register(|registry| {
            let appends = "Appends of broadcasts to a vchannel, by outcome";
            registry.register("broadcast_appends", appends, own.appends.clone());
            let append = "Time of one append of a broadcast";
            registry.register("broadcast_append_seconds", append, own.append_seconds.clone());
            let whole = "Time from a broadcast's turn to its end";
            registry.register("broadcast_seconds", whole, own.seconds.clone());
            let waiting = "Broadcasts that wait for an earlier one, on the leader";
            registry.register("broadcasts_waiting", waiting, own.waiting.clone());
            on_scrape(registry, move || totals(replica.as_ref()));
        });
        Arc::new(own)
    }

    pub(super) fn appended(&self, succeeded: bool, took: Duration) {
        let outcome = if succeeded { "ok" } else { "failed" };
        self.appends.get_or_create(&Outcome { outcome }).inc();
        self.append_seconds.observe(took.as_secs_f64());
    }

    pub(super) fn finished(&self, took: Duration) {
        self.seconds.observe(took.as_secs_f64());
    }

    pub(super) fn waiting(&self, count: usize) {
        self.waiting.set(i64::try_from(count).unwrap_or(i64::MAX));
    }
}

/// Returns the counts of the replicated state, which are the same on every node.
fn totals(replica: &dyn Replica) -> Vec<Series> {
    let Ok(totals) = replica.view().and_then(|view| view.broadcasts().totals()) else { return Vec::new() };
    let counts = [
        ("broadcasts_pending", "Broadcasts that some vchannel has not acknowledged", totals.pending),
        ("broadcasts_pending_bytes", "Bytes of the messages of pending broadcasts", totals.pending_bytes),
        ("broadcasts_finished", "Finished broadcasts that are not deleted yet", totals.tombstones),
    ];
    counts.map(|(name, help, count)| Series::gauge(name, help, count as f64)).into()
}
