//! The TSO's gauges. They are computed on each scrape, so the hot path updates no metrics.

use roost_platform::process::series::Series;

use super::TsoAllocator;

impl TsoAllocator {
    /// Reports a leader without a quorum as not serving: it still holds a timestamp range, but cannot answer requests.
    pub fn gauges(&self, has_quorum: bool) -> Vec<Series> {
        let bound_ms = self.bound_ms().filter(|_| has_quorum);
        let is_serving = bound_ms.is_some();
        let bound_ms = bound_ms.unwrap_or(0) as f64;
        let help = "Timestamps are served below this Unix time; 0 if there are none";
        vec![
            Series::gauge("tso_serving", "1 if this node serves timestamps, else 0", is_serving.into()),
            Series::gauge("tso_bound_ms", "Timestamps are served below this time; 0 if there are none", bound_ms),
            Series::gauge("tso_bound_seconds", help, bound_ms / 1000.0),
        ]
    }
}
