//! Aggregates per-collection statistics for metrics. The summary is rebuilt on change, so scrapes stay cheap.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use roost_datacoord::usage::{SegmentKind, SegmentUsage};
use roost_state_machine::pb::common::SegmentState;

use super::tracker::{CatalogStats, CollectionStats, InventoryTracker};

/// Only this many of the largest databases and collections get their own metric series.
const SERIES_MAX: usize = 100;

/// The live segments of one collection, or of all collections that have no series of their own.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredSegments {
    /// Database, name and id.
    pub collection: Option<(String, String, i64)>,
    /// Excludes the segments of unfinished imports.
    pub states: BTreeMap<SegmentState, SegmentUsage>,
}

#[derive(Clone, Debug, Default)]
pub struct InventorySummary {
    /// The number of collections by database. `None` groups the databases that have no series of their own.
    pub collections: BTreeMap<Option<String>, u64>,
    pub partitions: u64,
    pub aliases: u64,
    pub indexes: u64,
    pub finished_builds: u64,
    pub failed_builds: u64,
    pub loaded: u64,
    pub loading: u64,
    /// When the oldest unfinished load was requested.
    pub loading_since_ms: Option<u64>,
    pub live: SegmentUsage,
    /// Whether the fields below are complete.
    pub has_counted_segments: bool,
    pub kinds: BTreeMap<SegmentKind, SegmentUsage>,
    pub stored: Vec<StoredSegments>,
    pub index_bytes: u64,
    pub garbage_bytes: u64,
    pub garbage_segments: u64,
}

impl InventorySummary {
    pub(super) fn new(tracker: &InventoryTracker) -> Self {
        let mut summary = InventorySummary {
            collections: by_database(tracker),
            loading: tracker.loading.len() as u64,
            loading_since_ms: tracker.loading.values().copied().min(),
            has_counted_segments: tracker.is_complete(),
            stored: by_collection(tracker),
            ..InventorySummary::default()
        };
        for entry in tracker.entries.values() {
            summary.add(entry);
        }
        summary
    }

    fn add(&mut self, entry: &CollectionStats) {
        let CatalogStats { partitions, aliases, indexes, finished_builds, failed_builds, is_loaded } =
            entry.catalog.unwrap_or_default();
        self.partitions += partitions;
        self.aliases += aliases;
        self.indexes += indexes;
        self.finished_builds += finished_builds;
        self.failed_builds += failed_builds;
        self.loaded += u64::from(is_loaded);
        self.live.add(entry.live);
        for (kind, amount) in &entry.counts.kinds {
            self.kinds.entry(*kind).or_default().add(*amount);
        }
        self.index_bytes = self.index_bytes.saturating_add(entry.counts.index_bytes);
        let garbage = entry.garbage();
        self.garbage_bytes = self.garbage_bytes.saturating_add(garbage.bytes);
        self.garbage_segments += garbage.segments;
    }
}

fn by_database(tracker: &InventoryTracker) -> BTreeMap<Option<String>, u64> {
    let mut counts = BTreeMap::<&str, u64>::new();
    for entry in tracker.entries.values().filter(|entry| entry.catalog.is_some()) {
        *counts.entry(&entry.database).or_default() += 1;
    }
    let mut counts = Vec::from_iter(counts);
    counts.sort_by_key(|(_, count)| Reverse(*count));
    let mut bounded = BTreeMap::new();
    for (rank, (name, count)) in counts.into_iter().enumerate() {
        *bounded.entry((rank < SERIES_MAX).then(|| name.to_owned())).or_default() += count;
    }
    bounded
}

fn by_collection(tracker: &InventoryTracker) -> Vec<StoredSegments> {
    let has_rows = |(_, entry): &(&i64, &CollectionStats)| entry.catalog.is_some() && entry.live.segments > 0;
    let mut entries: Vec<_> = tracker.entries.iter().filter(has_rows).collect();
    entries.sort_by_key(|(_, entry)| Reverse(entry.live.bytes));
    let mut stored = Vec::<StoredSegments>::new();
    for (rank, (id, entry)) in entries.into_iter().enumerate() {
        if rank <= SERIES_MAX {
            let collection = (rank < SERIES_MAX).then(|| (entry.database.clone(), entry.name.clone(), *id));
            stored.push(StoredSegments { collection, states: BTreeMap::new() });
        }
        let Some(last) = stored.last_mut() else { continue };
        let live = entry.counts.kinds.iter().filter(|(kind, _)| kind.state != SegmentState::Dropped && !kind.importing);
        for (kind, amount) in live {
            last.states.entry(kind.state).or_default().add(*amount);
        }
    }
    stored
}
