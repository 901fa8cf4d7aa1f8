//! An in-memory cache of decoded descriptions of collections and encoded listings of databases. Its size and the age of
//! its entries are limited, and it is filled when the node starts.
//!
//! Entries that are read behind a barrier are never older than the barrier. The host sends the events of an entry after
//! its rows are readable and before it reports the entry as applied. Each reader first applies all pending events, so
//! stale entries are evicted by then. An entry is added only if no event has arrived since before it was read from the
//! tables. Adding entries and applying events use the same lock.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use moka::sync::Cache;
use parking_lot::Mutex;
use prost::Message;
use roost_core::cluster::replica::{Change, ChangeFeed, Replica};
use roost_core::pb::milvus::DescribeCollectionResponse;
use roost_core::pb::store;
use roost_core::process::shutdown::Shutdown;
use roost_core::state::{Event, View, memory};
use roost_core::{config, schema};

use super::describe;

mod counts;
mod listings;
mod warm_up;

use counts::Counts;
pub use counts::cache_series;
pub use listings::Listing;
use listings::Listings;

/// The estimated memory of a decoded description, as a multiple of its encoded size.
const DECODED_FACTOR: usize = 4;
/// The fraction of the memory that names may use in addition, and the memory of a name besides its own bytes.
const HINTS_PART: u64 = 16;
const HINT_BYTES: usize = 64;
/// The fraction of the memory that listings may use in addition.
const LISTINGS_PART: u64 = 4;
/// A year. Nodes are upgraded more often.
const FOR_EVER: Duration = Duration::from_secs(365 * 86_400);
/// How long events are gathered before they are applied without readers, so that few events are pending.
const APPLY_INTERVAL: Duration = Duration::from_millis(50);

/// The descriptions of a collection for both kinds of callers.
#[derive(Debug)]
pub(super) struct Described {
    client: DescribeCollectionResponse,
    internal: DescribeCollectionResponse,
}

/// Caches the catalogue of this node's tables.
pub struct MetadataCache {
    replica: Arc<dyn Replica>,
    /// Descriptions by collection id, valid as of the applied events.
    collections: Cache<i64, Arc<Described>>,
    /// Ids of collections by `database\0name`. A hint may be stale, so the description that it leads to must have the
    /// name or alias.
    hints: Cache<String, i64>,
    feed: Mutex<Feed>,
    counts: Counts,
    settings: config::Cache,
}

struct Feed {
    changes: ChangeFeed,
    seen: Seen,
    listings: Listings,
}

/// Numbers of applied events.
#[derive(Clone, Copy, Debug, Default)]
struct Seen {
    /// Events that changed descriptions.
    changes: u64,
    /// Events that changed listings.
    relisted: u64,
}

/// Marks the start of a read from the tables.
pub(super) struct Reading {
    seen: Seen,
}

/// The cache entries that an event makes stale.
#[derive(Debug, Default)]
struct Invalidation {
    /// The description of this collection.
    description: Option<i64>,
    /// The listings of these databases.
    listings: [Option<i64>; 2],
}

impl MetadataCache {
    pub fn new(replica: Arc<dyn Replica>, settings: &config::Cache) -> Arc<Self> {
        let time_to_live = Duration::from_millis(settings.time_to_live_ms);
        let live = if time_to_live.is_zero() { FOR_EVER } else { time_to_live };
        let weigh = |_: &i64, described: &Arc<Described>| described.bytes();
        let collections = Cache::builder().max_capacity(settings.capacity_bytes).weigher(weigh).time_to_live(live);
        // Names need only a small part of the memory for descriptions.
        let hints = Cache::builder()
            .max_capacity(settings.capacity_bytes / HINTS_PART)
            .weigher(|name: &String, _: &i64| u32::try_from(name.len() + HINT_BYTES).unwrap_or(u32::MAX))
            .time_to_live(live);
        Arc::new(MetadataCache {
            feed: Mutex::new(Feed {
                changes: replica.changes(),
                seen: Seen::default(),
                listings: Listings::new(settings.capacity_bytes / LISTINGS_PART, time_to_live),
            }),
            replica,
            collections: collections.build(),
            hints: hints.build(),
            counts: Counts::default(),
            settings: settings.clone(),
        })
    }

    /// Returns the collection with this name or alias, with all changes that this node has applied, or `None` if it is
    /// not cached.
    pub(super) fn named(&self, database: &str, name: &str) -> Option<Arc<Described>> {
        self.apply_events(&mut self.feed.lock());
        let found = self.hints.get(&hint(database, name)).and_then(|id| self.collections.get(&id));
        self.count(found.filter(|described| described.is_called(database, name)))
    }

    /// Like [`MetadataCache::named`], by id.
    pub(super) fn of_id(&self, id: i64) -> Option<Arc<Described>> {
        self.apply_events(&mut self.feed.lock());
        self.count(self.collections.get(&id))
    }

    fn count(&self, found: Option<Arc<Described>>) -> Option<Arc<Described>> {
        match found {
            Some(_) => self.counts.hits.inc(),
            None => self.counts.misses.inc(),
        };
        found
    }

    /// Returns the listing of this database, with all changes that this node has applied, or `None` if it is not
    /// cached.
    pub(super) fn listing(&self, database: &str) -> Option<Listing> {
        let mut feed = self.feed.lock();
        self.apply_events(&mut feed);
        let found = feed.listings.get(database);
        match found {
            Some(_) => self.counts.listing_hits.inc(),
            None => self.counts.listing_misses.inc(),
        };
        found
    }

    /// Caches a listing unless some listing has changed since the read began. Returns whether it is cached.
    pub(super) fn keep_listing(&self, reading: &Reading, database: &store::Database, listing: Listing) -> bool {
        let mut feed = self.feed.lock();
        self.apply_events(&mut feed);
        feed.seen.relisted == reading.seen.relisted && feed.listings.put(&database.name, database.id, listing)
    }

    fn listing_bytes(&self) -> u64 {
        self.feed.lock().listings.bytes()
    }

    /// Starts a read. Must be called before the view is opened from which a description or a listing is read.
    pub(super) fn reading(&self) -> Reading {
        let mut feed = self.feed.lock();
        self.apply_events(&mut feed);
        Reading { seen: feed.seen }
    }

    /// Caches a description unless some description has changed since the read began. Returns whether it is cached.
    pub(super) fn keep(&self, reading: &Reading, asked_name: &str, described: &Arc<Described>) -> bool {
        if self.settings.capacity_bytes == 0 {
            return false;
        }
        let mut feed = self.feed.lock();
        self.apply_events(&mut feed);
        if feed.seen.changes != reading.seen.changes {
            return false;
        }
        let DescribeCollectionResponse { collection_id, db_name, .. } = &described.internal;
        self.collections.insert(*collection_id, described.clone());
        self.hints.insert(hint(db_name, asked_name), *collection_id);
        self.counts.sets.inc();
        true
    }

    /// Applies the pending events and evicts the entries that they make stale.
    fn apply_events(&self, feed: &mut Feed) {
        while let Some(change) = feed.changes.try_next() {
            match change {
                Change::Events(events) => events.iter().for_each(|event| self.evict(feed, &Invalidation::by(event))),
                Change::Reset => self.evict_all(feed),
            }
        }
    }

    fn evict(&self, feed: &mut Feed, stale: &Invalidation) {
        if let Some(id) = stale.description {
            feed.seen.changes += 1;
            self.counts.invalidations.inc();
            self.collections.invalidate(&id);
        }
        for id in stale.listings.iter().flatten() {
            feed.seen.relisted += 1;
            feed.listings.evict(*id);
        }
    }

    fn evict_all(&self, feed: &mut Feed) {
        feed.seen.changes += 1;
        feed.seen.relisted += 1;
        feed.listings.clear();
        self.counts.invalidations.inc();
        // `invalidate_all` compares timestamps and could also evict entries that are added right after it.
        let held: Vec<i64> = self.collections.iter().map(|(id, _)| *id).collect();
        held.iter().for_each(|id| self.collections.invalidate(id));
    }

    /// Fills the cache, then applies events until the node stops.
    pub async fn follow(self: Arc<Self>, shutdown: Shutdown) {
        if self.settings.capacity_bytes == 0 {
            return;
        }
        tokio::select! {
            _ = shutdown.requested() => return,
            () = warm_up::run(&self) => {}
        }
        loop {
            tokio::select! {
                _ = shutdown.requested() => return,
                () = self.apply_and_wait() => {}
            }
        }
    }

    /// Applies the pending events, and returns when further ones are due.
    async fn apply_and_wait(&self) {
        // Readers need the cache's own feed meanwhile.
        let mut arrivals = self.replica.changes();
        self.apply_events(&mut self.feed.lock());
        arrivals.next().await;
        drop(arrivals);
        tokio::time::sleep(APPLY_INTERVAL).await;
    }
}

impl Described {
    /// Reads all data of a collection.
    pub(super) fn read(view: &View<'_>, row: store::Collection, database: &store::Database) -> io::Result<Self> {
        let internal = describe::collection(view, row, database)?;
        let schema = internal.schema.as_ref().map(schema::client_schema);
        let client = DescribeCollectionResponse { schema, start_positions: Vec::new(), db_id: 0, ..internal.clone() };
        Ok(Described { client, internal })
    }

    pub(super) fn client(&self) -> &DescribeCollectionResponse {
        &self.client
    }

    pub(super) fn internal(&self) -> &DescribeCollectionResponse {
        &self.internal
    }

    /// Whether the name is the collection's own or one of its aliases, in this database.
    fn is_called(&self, database: &str, name: &str) -> bool {
        let own = &self.internal;
        own.db_name == database && (own.collection_name == name || own.aliases.iter().any(|alias| alias == name))
    }

    fn bytes(&self) -> u32 {
        let encoded = self.client.encoded_len().saturating_add(self.internal.encoded_len());
        // Many short parameters take more than the usual factor.
        let least = memory::of_description(&self.client) + memory::of_description(&self.internal);
        u32::try_from(encoded.saturating_mul(DECODED_FACTOR).max(least)).unwrap_or(u32::MAX)
    }
}

fn hint(database: &str, name: &str) -> String {
    format!("{database}\0{name}")
}

impl Invalidation {
    fn by(event: &Event) -> Self {
        let description = |id: &i64| Invalidation { description: Some(*id), ..Invalidation::default() };
        match event {
            Event::CollectionCreated { database_id, collection_id, .. }
            | Event::CollectionUndropped { database_id, collection_id, .. }
            | Event::CollectionDropped { database_id, collection_id, .. } => {
                Invalidation { description: Some(*collection_id), listings: [Some(*database_id), None] }
            }
            Event::CollectionRenamed { old_database_id, database_id, collection_id, .. } => Invalidation {
                description: Some(*collection_id),
                listings: [Some(*old_database_id), Some(*database_id)],
            },
            Event::CollectionAltered { collection_id, .. }
            | Event::AliasSet { collection_id, .. }
            | Event::AliasDropped { collection_id, .. }
            | Event::PartitionCreated { collection_id, .. }
            | Event::PartitionDropped { collection_id, .. } => description(collection_id),
            Event::DatabaseDropped { database_id, .. } => {
                Invalidation { listings: [Some(*database_id), None], ..Invalidation::default() }
            }
            // These events change neither descriptions nor listings.
            Event::CollectionTruncated { .. }
            | Event::DatabaseCreated { .. }
            | Event::DatabaseAltered { .. }
            | Event::TsoExtended { .. }
            | Event::KeysChanged(_)
            | Event::HistoryCompacted { .. }
            | Event::LeaseGranted { .. }
            | Event::LeaseEnded { .. }
            | Event::IndexCreated { .. }
            | Event::IndexAltered { .. }
            | Event::IndexDropped { .. }
            | Event::LoadChanged { .. }
            | Event::LoadEnded { .. }
            | Event::Access(_)
            | Event::WorkerChanged { .. }
            | Event::AssignmentsChanged { .. }
            | Event::BroadcastChanged { .. }
            | Event::PartitionAnnounced { .. }
            | Event::ReplicationChanged
            | Event::SegmentsChanged { .. }
            | Event::UnsortedSegmentsChanged { .. }
            | Event::SortQueued
            | Event::CheckpointsChanged { .. }
            | Event::TasksChanged { .. }
            | Event::ImportsChanged { .. }
            | Event::FileResourcesChanged
            | Event::CollectionSnapshotsChanged { .. }
            | Event::SettingChanged { .. }
            | Event::MigrationChanged
            | Event::GarbageChanged
            | Event::ServingChanged { .. } => Invalidation::default(),
        }
    }
}

#[cfg(test)]
mod tests;
