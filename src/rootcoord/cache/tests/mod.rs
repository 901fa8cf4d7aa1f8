//! The cache agrees with the tables, even during concurrent changes.

mod changes;
mod independence;
mod warm_up;

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use roost_cluster::call::{Call, RequestId};
use roost_cluster::leader::clock::{GuardedClock, SystemClock};
use roost_cluster::leader::tso::{PeerClocks, TsoAllocator, WindowExtender};
use roost_cluster::metastore::Metastore;
use roost_cluster::proposer::Proposer;
use roost_cluster::rpc::handler::CallContext;
use roost_cluster::testing::SoloRaftNode;
use roost_state_machine::pb::common::KeyValuePair;
use roost_state_machine::pb::milvus::*;
use roost_state_machine::pb::schema::{CollectionSchema, DataType, FieldSchema};
use tonic::Request;

use super::*;
use crate::{Catalog, LookupScope};

struct Fixture {
    tables: Arc<SoloRaftNode>,
    catalog: Arc<Catalog>,
    cache: Arc<MetadataCache>,
}

async fn fixture(settings: config::CacheConfig) -> Fixture {
    let tables = SoloRaftNode::new();
    fixture_on(tables.clone(), tables, settings).await
}

/// `raft` is `tables` itself or a wrapper around it.
async fn fixture_on(tables: Arc<SoloRaftNode>, raft: Arc<dyn RaftNode>, settings: config::CacheConfig) -> Fixture {
    tables.lead(1);
    let clock = Arc::new(GuardedClock::new(Arc::new(SystemClock::default()), 60_000));
    clock.mark_verified(1);
    let oracle = TsoAllocator::new(raft.clone(), clock.clone(), 3000);
    let proposer = Proposer::new(raft.clone(), clock);
    let peers = Arc::new(roost_cluster::peers::Peers::new(None));
    let clocks = Arc::new(PeerClocks::new(raft.clone(), peers));
    let keeper = WindowExtender::new(oracle.clone(), clocks);
    tokio::spawn(roost_cluster::leader::run(proposer.clone(), vec![Arc::new(keeper)]));
    let metastore = Metastore::new(raft.clone(), proposer, oracle, Default::default());
    let cache = MetadataCache::new(raft.clone(), &settings);
    Fixture { tables, catalog: Catalog::new(metastore, cache.clone(), &"by-dev".into()), cache }
}

fn with_context<T>(message: T) -> CallContext<T> {
    static SEQUENCE: AtomicU64 = AtomicU64::new(1);
    let sequence = SEQUENCE.fetch_add(1, Ordering::Relaxed);
    let mut request = Request::new(message);
    request.extensions_mut().insert(Call {
        request: Some(RequestId { node: 9, boot: 1, sequence, acked_below: 0 }),
        principal: String::new(),
        source: String::new(),
        deadline: Instant::now() + Duration::from_secs(20),
    });
    CallContext::from_request(request).unwrap()
}

fn new_collection(name: &str) -> CreateCollectionRequest {
    let dim = KeyValuePair { key: "dim".into(), value: "8".into() };
    let field = |name: &str, data_type: DataType| FieldSchema {
        name: name.into(),
        data_type: data_type.into(),
        ..FieldSchema::default()
    };
    let id = FieldSchema { is_primary_key: true, ..field("id", DataType::Int64) };
    let vector = FieldSchema { type_params: vec![dim], ..field("vector", DataType::FloatVector) };
    let schema = CollectionSchema { name: name.into(), fields: vec![id, vector], ..CollectionSchema::default() };
    let collection_name = name.to_owned();
    let schema = schema.encode_to_vec();
    CreateCollectionRequest { collection_name, schema, ..Default::default() }
}

fn set_property(name: &str, value: u64) -> AlterCollectionRequest {
    let properties = vec![KeyValuePair { key: "count".into(), value: value.to_string() }];
    AlterCollectionRequest { collection_name: name.into(), properties, ..Default::default() }
}

impl Fixture {
    async fn create(&self, name: &str) {
        self.catalog.create_collection(&with_context(new_collection(name))).await.unwrap();
    }

    async fn describe(&self, name: &str) -> Option<DescribeCollectionResponse> {
        let request = DescribeCollectionRequest { collection_name: name.into(), ..Default::default() };
        let found = self.catalog.describe_collection(&with_context(request), LookupScope::Existing).await.ok();
        // The replies differ in the time of the request.
        found.map(|reply| DescribeCollectionResponse { request_time: 0, ..reply })
    }

    /// Reads the description from the tables, without the cache.
    fn uncached(&self, name: &str) -> Option<CachedCollection> {
        let view = self.tables.view().unwrap();
        let row = view.collection(1, name).unwrap()?;
        Some(CachedCollection::read(&view, row, &view.database_by_id(1).unwrap().unwrap()).unwrap())
    }

    async fn list_collections(&self, database: &str) -> Option<ShowCollectionsResponse> {
        let request = ShowCollectionsRequest { db_name: database.into(), ..Default::default() };
        self.catalog.show_collections(&with_context(request)).await.ok()
    }

    /// Checks a listing twice: the first may come from the tables, the second comes from the cache.
    async fn check_listing(&self, database: &str) {
        let uncached = {
            let view = self.tables.view().unwrap();
            let rows = view.database(database).unwrap().map(|row| view.collections(row.id, None, 100).unwrap());
            rows.map(|rows| rows.into_iter().map(|row| (row.name, row.id, row.created_ts)).collect::<Vec<_>>())
        };
        for _ in 0..2 {
            let found = self.list_collections(database).await.map(|list| {
                let names = list.collection_names.into_iter().zip(list.collection_ids);
                names.zip(list.created_timestamps).map(|((name, id), ts)| (name, id, ts)).collect()
            });
            assert_eq!(found, uncached, "{database}");
        }
        let request = ShowCollectionsRequest { db_name: database.into(), ..Default::default() };
        let encoded = self.catalog.encoded_listing(&with_context(request)).await;
        assert_eq!(
            encoded.map(|listing| listing.decode().unwrap()),
            self.list_collections(database).await,
            "{database}"
        );
    }

    async fn check(&self, name: &str) {
        let uncached = self.uncached(name);
        // The first description may come from the tables, the second comes from the cache.
        for _ in 0..2 {
            let found = self.describe(name).await;
            assert_eq!(found.as_ref(), uncached.as_ref().map(CachedCollection::internal), "{name}");
            let found = self.catalog.describe_for_client(&with_context(()).call, "default", name, false).await.ok();
            assert_eq!(found.as_ref(), uncached.as_ref().map(CachedCollection::client), "{name}");
        }
        let has = HasCollectionRequest { collection_name: name.into(), ..Default::default() };
        assert_eq!(self.catalog.has_collection(&with_context(has)).await.unwrap(), uncached.is_some(), "{name}");
        if let Some(uncached) = uncached {
            let request =
                DescribeCollectionRequest { collection_id: uncached.internal.collection_id, ..Default::default() };
            let found = self.catalog.describe_collection(&with_context(request), LookupScope::Existing).await.unwrap();
            assert_eq!(DescribeCollectionResponse { request_time: 0, ..found }, uncached.internal);
        }
    }
}

#[tokio::test]
async fn descriptions_read_before_a_change_are_not_cached() {
    let fixture = fixture(config::CacheConfig::default()).await;
    fixture.create("a").await;
    let token = fixture.cache.begin_read();
    let old = Arc::new(fixture.uncached("a").unwrap());
    fixture.catalog.alter_collection(&with_context(set_property("a", 1))).await.unwrap();
    assert!(!fixture.cache.insert(&token, "a", &old), "its change came first");
    let token = fixture.cache.begin_read();
    assert!(fixture.cache.insert(&token, "a", &Arc::new(fixture.uncached("a").unwrap())));
    fixture.check("a").await;
    // The same holds if another reader has already applied the event.
    let token = fixture.cache.begin_read();
    let old = Arc::new(fixture.uncached("a").unwrap());
    fixture.catalog.alter_collection(&with_context(set_property("a", 2))).await.unwrap();
    fixture.check("a").await;
    assert!(!fixture.cache.insert(&token, "a", &old));
    fixture.check("a").await;
}

/// Readers always see the changes that were acknowledged before their request.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn acknowledged_changes_are_visible_to_all_readers() {
    const ROUNDS: u64 = 300;
    let fixture = Arc::new(fixture(config::CacheConfig::default()).await);
    fixture.create("a").await;
    let acknowledged = Arc::new(AtomicU64::new(0));
    let readers: Vec<_> = (0..3)
        .map(|_| {
            let fixture = fixture.clone();
            let acknowledged = acknowledged.clone();
            tokio::spawn(async move {
                loop {
                    let before = acknowledged.load(Ordering::SeqCst);
                    let seen = fixture.describe("a").await.unwrap().properties;
                    let seen =
                        seen.iter().find(|pair| pair.key == "count").map_or(0, |pair| pair.value.parse().unwrap());
                    assert!(seen >= before, "{seen} after {before}");
                    if before == ROUNDS {
                        return;
                    }
                    tokio::task::yield_now().await;
                }
            })
        })
        .collect();
    for round in 1..=ROUNDS {
        fixture.catalog.alter_collection(&with_context(set_property("a", round))).await.unwrap();
        acknowledged.store(round, Ordering::SeqCst);
        tokio::task::yield_now().await;
    }
    for reader in readers {
        reader.await.unwrap();
    }
}

#[tokio::test]
async fn listings_read_before_a_change_are_not_cached() {
    let fixture = fixture(config::CacheConfig::default()).await;
    fixture.create("a").await;
    let database = {
        let view = fixture.tables.view().unwrap();
        view.database("default").unwrap().unwrap()
    };
    let of = |names: &[&str]| {
        let collection_names = names.iter().map(ToString::to_string).collect();
        EncodedListing::encode(&ShowCollectionsResponse { collection_names, ..Default::default() }).unwrap()
    };
    let token = fixture.cache.begin_read();
    fixture.create("b").await;
    assert!(!fixture.cache.insert_listing(&token, &database, of(&["a"])), "its change came first");
    assert!(fixture.cache.listing("default").is_none());
    // Changes that do not affect listings do not prevent caching.
    let token = fixture.cache.begin_read();
    fixture.catalog.alter_collection(&with_context(set_property("a", 1))).await.unwrap();
    assert!(fixture.cache.insert_listing(&token, &database, of(&["a", "b"])));
    fixture.catalog.alter_collection(&with_context(set_property("a", 2))).await.unwrap();
    assert!(fixture.cache.listing("default").is_some());
    let request = DropCollectionRequest { collection_name: "a".into(), ..Default::default() };
    fixture.catalog.drop_collection(&with_context(request)).await.unwrap();
    assert!(fixture.cache.listing("default").is_none());
    fixture.check_listing("default").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn acknowledged_collections_are_listed_for_all_readers() {
    const CREATED: usize = 200;
    let fixture = Arc::new(fixture(config::CacheConfig::default()).await);
    let acknowledged = Arc::new(AtomicU64::new(0));
    let readers: Vec<_> = (0..3)
        .map(|_| {
            let fixture = fixture.clone();
            let acknowledged = acknowledged.clone();
            tokio::spawn(async move {
                loop {
                    let before = acknowledged.load(Ordering::SeqCst) as usize;
                    // The database may not exist before the first collection.
                    let seen = fixture.list_collections("default").await.map_or(0, |list| list.collection_names.len());
                    assert!(seen >= before, "{seen} after {before}");
                    if before == CREATED {
                        return;
                    }
                    tokio::task::yield_now().await;
                }
            })
        })
        .collect();
    for number in 1..=CREATED {
        fixture.create(&format!("c{number}")).await;
        acknowledged.store(number as u64, Ordering::SeqCst);
        tokio::task::yield_now().await;
    }
    for reader in readers {
        reader.await.unwrap();
    }
}
