//! The sums of the ledger. They are made when it changes, so a scrape costs the same for any number of collections.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use roost_core::pb::common::SegmentState;
use roost_datacoord::usage::{Amount, SegmentKind};

use super::ledger::{Definition, Entry, Ledger};

/// Maximum number of databases, and of collections, that have series of their own.
const NAMED_MAX: usize = 100;

/// The live segments of one collection, or of all that are too small to be named.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stored {
    /// Database, name and id.
    pub collection: Option<(String, String, i64)>,
    /// Without those of open imports.
    pub states: BTreeMap<SegmentState, Amount>,
}

#[derive(Clone, Debug, Default)]
pub struct Summary {
    /// The number of collections by database. `None` stands for those that are too small to be named.
    pub collections: BTreeMap<Option<String>, u64>,
    pub partitions: u64,
    pub aliases: u64,
    pub indexes: u64,
    pub finished_builds: u64,
    pub failed_builds: u64,
    pub loaded: u64,
    pub loading: u64,
    /// When the oldest of these loads was requested.
    pub loading_since_ms: Option<u64>,
    pub live: Amount,
    /// Whether the fields below are complete.
    pub has_counted_segments: bool,
    pub kinds: BTreeMap<SegmentKind, Amount>,
    pub stored: Vec<Stored>,
    pub index_bytes: u64,
    pub garbage_bytes: u64,
    pub garbage_segments: u64,
}

impl Summary {
    pub(super) fn of(ledger: &Ledger) -> Self {
        let mut summary = Summary {
            collections: by_database(ledger),
            loading: ledger.loading.len() as u64,
            loading_since_ms: ledger.loading.values().copied().min(),
            has_counted_segments: ledger.is_complete(),
            stored: by_collection(ledger),
            ..Summary::default()
        };
        ledger.entries.values().for_each(|entry| summary.add(entry));
        summary
    }

    fn add(&mut self, entry: &Entry) {
        let Definition { partitions, aliases, indexes, finished_builds, failed_builds, is_loaded } =
            entry.definition.unwrap_or_default();
        self.partitions += partitions;
        self.aliases += aliases;
        self.indexes += indexes;
        self.finished_builds += finished_builds;
        self.failed_builds += failed_builds;
        self.loaded += u64::from(is_loaded);
        self.live.add(entry.live);
        entry.counts.kinds.iter().for_each(|(kind, amount)| self.kinds.entry(*kind).or_default().add(*amount));
        self.index_bytes = self.index_bytes.saturating_add(entry.counts.index_bytes);
        let garbage = entry.garbage();
        self.garbage_bytes = self.garbage_bytes.saturating_add(garbage.bytes);
        self.garbage_segments += garbage.segments;
    }
}

fn by_database(ledger: &Ledger) -> BTreeMap<Option<String>, u64> {
    let mut counts = BTreeMap::<&str, u64>::new();
    for entry in ledger.entries.values().filter(|entry| entry.definition.is_some()) {
        *counts.entry(&entry.database).or_default() += 1;
    }
    let mut counts = Vec::from_iter(counts);
    counts.sort_by_key(|(_, count)| Reverse(*count));
    let mut bounded = BTreeMap::new();
    for (place, (name, count)) in counts.into_iter().enumerate() {
        *bounded.entry((place < NAMED_MAX).then(|| name.to_owned())).or_default() += count;
    }
    bounded
}

fn by_collection(ledger: &Ledger) -> Vec<Stored> {
    let has_rows = |(_, entry): &(&i64, &Entry)| entry.definition.is_some() && entry.live.segments > 0;
    let mut all: Vec<_> = ledger.entries.iter().filter(has_rows).collect();
    all.sort_by_key(|(_, entry)| Reverse(entry.live.bytes));
    let mut stored = Vec::<Stored>::new();
    for (place, (id, entry)) in all.into_iter().enumerate() {
        if place <= NAMED_MAX {
            let collection = (place < NAMED_MAX).then(|| (entry.database.clone(), entry.name.clone(), *id));
            stored.push(Stored { collection, states: BTreeMap::new() });
        }
        let Some(last) = stored.last_mut() else { continue };
        let live = entry.counts.kinds.iter().filter(|(kind, _)| kind.state != SegmentState::Dropped && !kind.importing);
        live.for_each(|(kind, amount)| last.states.entry(kind.state).or_default().add(*amount));
    }
    stored
}
