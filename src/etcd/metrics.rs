//! Metrics of the key space, its watches and its leases, read on each scrape.

use roost_cluster::lessor::Lessor;
use roost_platform::process::series::Series;

use super::watch::WatchHub;

pub fn key_space_series(hub: &WatchHub, lessor: &Lessor) -> Vec<Series> {
    // A storage read error stops the node anyway, so it needs no handling here.
    let Ok(revisions) = hub.revisions() else { return Vec::new() };
    let gauges = [
        ("key_space_revision", "Newest revision of the key space on this node", revisions.current as f64),
        ("key_space_compacted_revision", "Revision below which history is compacted", revisions.compacted as f64),
        ("watch_revision", "Revision up to which events were passed to watchers", hub.dispatched_revision() as f64),
        ("watch_queued_bytes", "Events queued for watch streams, counted for each stream", hub.queued_bytes() as f64),
        ("leases", "Leases whose deadlines this node tracks; 0 unless it leads", lessor.lease_count() as f64),
    ];
    gauges.map(|(name, help, value)| Series::gauge(name, help, value)).into()
}
