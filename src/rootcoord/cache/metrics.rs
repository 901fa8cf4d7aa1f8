//! Metrics of the metadata cache.

use prometheus_client::metrics::counter::Counter;
use roost_platform::process::series::Series;

use super::MetadataCache;

#[derive(Debug, Default)]
pub(super) struct CacheMetrics {
    pub(super) hits: Counter,
    pub(super) misses: Counter,
    pub(super) sets: Counter,
    pub(super) invalidations: Counter,
    pub(super) listing_hits: Counter,
    pub(super) listing_misses: Counter,
    /// The number of descriptions cached by the startup warm-up, and how long it took.
    pub(super) warmed: Counter,
    pub(super) warm_up_ms: Counter,
}

pub fn cache_series(cache: &MetadataCache) -> Vec<Series> {
    let metrics = &cache.metrics;
    let counter = |name, help, counter: &Counter| Series::gauge(name, help, counter.get() as f64).counter();
    let size = cache.collections.weighted_size() as f64;
    let warm_up = metrics.warm_up_ms.get() as f64 / 1000.0;
    vec![
        counter("cache_hits", "Collection descriptions found in the cache", &metrics.hits),
        counter("cache_misses", "Collection descriptions read from the tables", &metrics.misses),
        counter("cache_sets", "Collection descriptions added to the cache", &metrics.sets),
        counter("cache_invalidations", "Evictions after changes, of one description or of all", &metrics.invalidations),
        counter("cache_listing_hits", "Database listings found in the cache", &metrics.listing_hits),
        counter("cache_listing_misses", "Database listings read from the tables", &metrics.listing_misses),
        counter("cache_warmed", "Collection descriptions cached when the node started", &metrics.warmed),
        Series::gauge("cache_size_bytes", "Estimated memory of the cached descriptions", size),
        Series::gauge("cache_listings_bytes", "Memory of the cached listings", cache.listing_bytes() as f64),
        Series::gauge("cache_warm_up_seconds", "Time to fill the cache when the node started", warm_up),
    ]
}
