//! An in-memory cache of decoded collection descriptions and encoded ShowCollections replies (listings). It is bounded
//! in size and entry age, and is warmed up when the node starts.
//!
//! A lookup after a read barrier never returns data older than the barrier. The Raft host publishes a log entry's
//! events after its rows become readable and before reporting it as applied. Each reader first applies all pending
//! events, which evicts stale entries. A value is inserted only if no invalidation has arrived since its read from the
//! tables began. Inserts and invalidations take the same lock.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use moka::sync::Cache;
use parking_lot::Mutex;
use prost::Message;
use roost_cluster::raft_node::{ChangeFeed, RaftNode, StateChange};
use roost_config as config;
use roost_milvus::schema;
use roost_platform::process::shutdown::Shutdown;
use roost_state_machine::pb::milvus::DescribeCollectionResponse;
use roost_state_machine::pb::store;
use roost_state_machine::state::catalog::memory;
use roost_state_machine::state::{Event, View};

use super::describe;

mod listings;
mod metrics;
mod warm_up;

pub use listings::EncodedListing;
use listings::ListingCache;
use metrics::CacheMetrics;
pub use metrics::cache_series;

/// The estimated memory of a decoded description, as a multiple of its encoded size.
const DECODED_FACTOR: usize = 4;
/// Name hints get an extra 1/n of the configured capacity. Each hint costs its key plus a fixed overhead.
const HINT_CAPACITY_DIVISOR: u64 = 16;
const HINT_OVERHEAD_BYTES: usize = 64;
/// Listings get an extra 1/n of the configured capacity.
const LISTING_CAPACITY_DIVISOR: u64 = 4;
/// One year, which is effectively unlimited because nodes are upgraded more often.
const UNLIMITED_TTL: Duration = Duration::from_secs(365 * 86_400);
/// How long the background task batches events before applying them, which keeps the backlog small without readers.
const APPLY_INTERVAL: Duration = Duration::from_millis(50);

/// A collection's description in both forms: for clients and for Milvus components.
#[derive(Debug)]
pub(super) struct CachedCollection {
    client: DescribeCollectionResponse,
    internal: DescribeCollectionResponse,
}

/// Caches collection metadata read from this node's tables.
pub struct MetadataCache {
    raft: Arc<dyn RaftNode>,
    /// Descriptions by collection id, valid as of the applied events.
    collections: Cache<i64, Arc<CachedCollection>>,
    /// Collection ids by `database\0name`. A hint may be stale, so a lookup checks the name against the description.
    hints: Cache<String, i64>,
    state: Mutex<CacheState>,
    metrics: CacheMetrics,
    settings: config::CacheConfig,
}

struct CacheState {
    changes: ChangeFeed,
    epochs: Epochs,
    listings: ListingCache,
}

/// Invalidation counters, used to detect a change that raced with a read.
#[derive(Clone, Copy, Debug, Default)]
struct Epochs {
    descriptions: u64,
    listings: u64,
}

/// The epochs at the start of a read from the tables.
pub(super) struct ReadToken {
    epochs: Epochs,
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
    pub fn new(raft: Arc<dyn RaftNode>, settings: &config::CacheConfig) -> Arc<Self> {
        let time_to_live = Duration::from_millis(settings.time_to_live_ms);
        let ttl = if time_to_live.is_zero() { UNLIMITED_TTL } else { time_to_live };
        let weigh = |_: &i64, entry: &Arc<CachedCollection>| entry.bytes();
        let collections = Cache::builder().max_capacity(settings.capacity_bytes).weigher(weigh).time_to_live(ttl);
        // Name hints need only a fraction of the memory that descriptions do.
        let hints = Cache::builder()
            .max_capacity(settings.capacity_bytes / HINT_CAPACITY_DIVISOR)
            .weigher(|name: &String, _: &i64| u32::try_from(name.len() + HINT_OVERHEAD_BYTES).unwrap_or(u32::MAX))
            .time_to_live(ttl);
        Arc::new(MetadataCache {
            state: Mutex::new(CacheState {
                changes: raft.changes(),
                epochs: Epochs::default(),
                listings: ListingCache::new(settings.capacity_bytes / LISTING_CAPACITY_DIVISOR, time_to_live),
            }),
            raft,
            collections: collections.build(),
            hints: hints.build(),
            metrics: CacheMetrics::default(),
            settings: settings.clone(),
        })
    }

    /// Looks up a cached collection by name or alias. The result reflects every change that this node has applied.
    pub(super) fn get_by_name(&self, database: &str, name: &str) -> Option<Arc<CachedCollection>> {
        self.apply_events(&mut self.state.lock());
        let entry = self.hints.get(&hint_key(database, name)).and_then(|id| self.collections.get(&id));
        self.record_lookup(entry.filter(|entry| entry.has_name(database, name)))
    }

    /// Like [`MetadataCache::get_by_name`], by id.
    pub(super) fn get_by_id(&self, id: i64) -> Option<Arc<CachedCollection>> {
        self.apply_events(&mut self.state.lock());
        self.record_lookup(self.collections.get(&id))
    }

    fn record_lookup(&self, entry: Option<Arc<CachedCollection>>) -> Option<Arc<CachedCollection>> {
        match entry {
            Some(_) => self.metrics.hits.inc(),
            None => self.metrics.misses.inc(),
        };
        entry
    }

    /// Looks up a database's cached listing. The result reflects every change that this node has applied.
    pub(super) fn listing(&self, database: &str) -> Option<EncodedListing> {
        let mut state = self.state.lock();
        self.apply_events(&mut state);
        let entry = state.listings.get(database);
        match entry {
            Some(_) => self.metrics.listing_hits.inc(),
            None => self.metrics.listing_misses.inc(),
        };
        entry
    }

    /// Caches a listing unless some listing has changed since the read began. Returns whether it is cached.
    pub(super) fn insert_listing(
        &self,
        token: &ReadToken,
        database: &store::Database,
        listing: EncodedListing,
    ) -> bool {
        let mut state = self.state.lock();
        self.apply_events(&mut state);
        state.epochs.listings == token.epochs.listings && state.listings.put(&database.name, database.id, listing)
    }

    fn listing_bytes(&self) -> u64 {
        self.state.lock().listings.bytes()
    }

    /// Starts a read for a later insert. Call it before opening the view, or a racing change could be missed.
    pub(super) fn begin_read(&self) -> ReadToken {
        let mut state = self.state.lock();
        self.apply_events(&mut state);
        ReadToken { epochs: state.epochs }
    }

    /// Caches a description unless some description has changed since the read began. Returns whether it is cached.
    pub(super) fn insert(&self, token: &ReadToken, name: &str, entry: &Arc<CachedCollection>) -> bool {
        if self.settings.capacity_bytes == 0 {
            return false;
        }
        let mut state = self.state.lock();
        self.apply_events(&mut state);
        if state.epochs.descriptions != token.epochs.descriptions {
            return false;
        }
        let DescribeCollectionResponse { collection_id, db_name, .. } = &entry.internal;
        self.collections.insert(*collection_id, entry.clone());
        self.hints.insert(hint_key(db_name, name), *collection_id);
        self.metrics.sets.inc();
        true
    }

    /// Applies the pending events and evicts the entries that they make stale.
    fn apply_events(&self, state: &mut CacheState) {
        while let Some(change) = state.changes.try_next() {
            match change {
                StateChange::Events(events) => {
                    for event in events.iter() {
                        self.evict(state, &Invalidation::from_event(event));
                    }
                }
                StateChange::Reset => self.evict_all(state),
            }
        }
    }

    fn evict(&self, state: &mut CacheState, stale: &Invalidation) {
        if let Some(id) = stale.description {
            state.epochs.descriptions += 1;
            self.metrics.invalidations.inc();
            self.collections.invalidate(&id);
        }
        for id in stale.listings.iter().flatten() {
            state.epochs.listings += 1;
            state.listings.evict(*id);
        }
    }

    fn evict_all(&self, state: &mut CacheState) {
        state.epochs.descriptions += 1;
        state.epochs.listings += 1;
        state.listings.clear();
        self.metrics.invalidations.inc();
        // `invalidate_all` compares timestamps and could also evict entries that are added right after it.
        let ids: Vec<i64> = self.collections.iter().map(|(id, _)| *id).collect();
        for id in &ids {
            self.collections.invalidate(id);
        }
    }

    /// Fills the cache, then applies events until the node stops.
    pub async fn run(self: Arc<Self>, shutdown: Shutdown) {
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

    /// Applies the pending events, then waits until the next batch is due.
    async fn apply_and_wait(&self) {
        // Wait on a separate subscription, because readers need the cache's own feed in the meantime.
        let mut changes = self.raft.changes();
        self.apply_events(&mut self.state.lock());
        changes.next().await;
        drop(changes);
        tokio::time::sleep(APPLY_INTERVAL).await;
    }
}

impl CachedCollection {
    /// Builds both descriptions from the tables.
    pub(super) fn read(view: &View<'_>, row: store::Collection, database: &store::Database) -> io::Result<Self> {
        let internal = describe::collection(view, row, database)?;
        let schema = internal.schema.as_ref().map(schema::client_schema);
        let client = DescribeCollectionResponse { schema, start_positions: Vec::new(), db_id: 0, ..internal.clone() };
        Ok(CachedCollection { client, internal })
    }

    pub(super) fn client(&self) -> &DescribeCollectionResponse {
        &self.client
    }

    pub(super) fn internal(&self) -> &DescribeCollectionResponse {
        &self.internal
    }

    /// Whether the name is the collection's own or one of its aliases, in this database.
    fn has_name(&self, database: &str, name: &str) -> bool {
        let reply = &self.internal;
        reply.db_name == database && (reply.collection_name == name || reply.aliases.iter().any(|alias| alias == name))
    }

    fn bytes(&self) -> u32 {
        let encoded = self.client.encoded_len().saturating_add(self.internal.encoded_len());
        // `DECODED_FACTOR` underestimates a schema with many short parameters.
        let min_bytes = memory::description_size(&self.client) + memory::description_size(&self.internal);
        u32::try_from(encoded.saturating_mul(DECODED_FACTOR).max(min_bytes)).unwrap_or(u32::MAX)
    }
}

fn hint_key(database: &str, name: &str) -> String {
    format!("{database}\0{name}")
}

impl Invalidation {
    fn from_event(event: &Event) -> Self {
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
            | Event::MoveChanged
            | Event::GarbageChanged
            | Event::DelegatorWithdrawn
            | Event::ServingChanged { .. } => Invalidation::default(),
        }
    }
}

#[cfg(test)]
mod tests;
