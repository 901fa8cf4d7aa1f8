//! Metrics of watch streams.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// The metrics of all streams of one node. Clones share their values.
#[derive(Clone, Debug, Default)]
pub struct WatchMetrics {
    pub(super) streams: Gauge,
    pub(super) watchers: Gauge,
    pub(super) unsynced: Gauge,
    pub(super) events: Counter,
}

impl WatchMetrics {
    pub fn register(&self, registry: &mut Registry) {
        let WatchMetrics { streams, watchers, unsynced, events } = self.clone();
        registry.register("watch_streams", "Open watch streams", streams);
        registry.register("watchers", "Watchers on all streams", watchers);
        registry.register("watch_ranges_behind", "Watched ranges that read history to catch up", unsynced);
        registry.register("watch_events", "Events sent, counted for each watcher", events);
    }
}

/// What one stream has added to the gauges. The amounts are subtracted when the stream ends.
pub(super) struct StreamMetrics {
    metrics: WatchMetrics,
    watchers: i64,
    unsynced: i64,
}

impl StreamMetrics {
    pub fn new(metrics: &WatchMetrics) -> Self {
        metrics.streams.inc();
        StreamMetrics { metrics: metrics.clone(), watchers: 0, unsynced: 0 }
    }

    /// Sets the stream's watcher count, and the number of its watched ranges that are catching up from history.
    pub fn set(&mut self, watchers: usize, unsynced: usize) {
        let to_i64 = |count| i64::try_from(count).unwrap_or(i64::MAX);
        let watchers = to_i64(watchers);
        let unsynced = to_i64(unsynced);
        if (watchers, unsynced) != (self.watchers, self.unsynced) {
            self.metrics.watchers.inc_by(watchers - self.watchers);
            self.metrics.unsynced.inc_by(unsynced - self.unsynced);
            self.watchers = watchers;
            self.unsynced = unsynced;
        }
    }

    pub fn record_sent(&self, events: u64) {
        self.metrics.events.inc_by(events);
    }
}

impl Drop for StreamMetrics {
    fn drop(&mut self) {
        self.set(0, 0);
        self.metrics.streams.dec();
    }
}
