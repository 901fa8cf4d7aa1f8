//! Tests of the rate limiter, with an in-memory state and a simulated clock, and of the limiter tree for proxies.

mod bucket;

use std::collections::BTreeMap;
use std::sync::Arc;

use http::{HeaderMap, HeaderValue};
use proptest::prelude::*;
use prost::Message;
use roost_cluster::leader::clock::GuardedClock;
use roost_cluster::leader::clock::fake::FakeClock;
use roost_cluster::method_table::{ApiKind, MethodSpec, MethodTable};
use roost_cluster::proposer::Proposer;
use roost_cluster::raft_node::{ClusterMember, RaftNode};
use roost_cluster::testing::SoloRaftNode;
use roost_config::{Config, LiveConfig, QuotaConfig, QuotaRate};
use roost_platform::process::metrics::Metrics;
use roost_state_machine::pb::common::ErrorCode;
use roost_state_machine::pb::internal::RateType;
use roost_state_machine::pb::milvus::{
    AlterDatabaseRequest, CreateCollectionRequest, CreateDatabaseRequest, CreateIndexRequest, FlushRequest,
    ManualCompactionRequest, QuotaState,
};
use roost_state_machine::pb::proxy::LimiterNode;
use roost_state_machine::pb::schema::{CollectionSchema, DataType, FieldSchema};
use roost_state_machine::pb::store;
use roost_state_machine::state::testing::create_collection;
use roost_state_machine::state::{AlterDatabase, Command, CreateCollection, CreateDatabase, DdlLimits};

use super::deny::{self, DeniedOps};
use super::limits::{RATE_TYPES, rate_limit};
use super::*;

fn settings(yaml: &str) -> QuotaConfig {
    serde_yaml_ng::from_str(yaml).unwrap()
}

#[test]
fn rates_are_those_of_the_configuration() {
    let unset = QuotaConfig::default();
    let set: Vec<_> = RATE_TYPES
        .into_iter()
        .flat_map(|kind| RateScope::ALL.map(|level| (kind, level, rate_limit(&unset, kind, level))))
        .filter(|(.., limit)| limit.is_some())
        .collect();
    assert_eq!(set, [(RateType::DdlFlush, RateScope::Collection, Some(0.1))], "Milvus' defaults");
    let quota = settings(
        "{enabled: true, ddl: {enabled: true, collection: {cluster: 10, database: 2.5}}, index: {cluster: 3}, \
         flush: {enabled: false}, database: {enabled: true, cluster: 1}, \
         dml: {enabled: true, insert: {collection: 2, partition: -1}}, dql: {enabled: true, search: {cluster: 100}}}",
    );
    for (kind, level, expected) in [
        (RateType::DdlCollection, RateScope::Cluster, Some(10.0)),
        (RateType::DdlCollection, RateScope::Database, Some(2.5)),
        (RateType::DdlPartition, RateScope::Cluster, None),
        (RateType::DdlIndex, RateScope::Cluster, None),
        (RateType::DdlFlush, RateScope::Collection, None),
        (RateType::Ddldb, RateScope::Cluster, Some(1.0)),
        (RateType::DmlInsert, RateScope::Collection, Some(2_097_152.0)),
        (RateType::DmlInsert, RateScope::Partition, None),
        (RateType::DqlSearch, RateScope::Cluster, Some(100.0)),
    ] {
        assert_eq!(rate_limit(&quota, kind, level), expected, "{kind:?} {level:?}");
    }
    assert_eq!(QuotaRate::from(-1.0), QuotaRate::UNLIMITED);
}

#[test]
fn denials_cover_their_kinds() {
    let property =
        |key: &str, value: &str| store::Property { key: format!("database.force.deny.{key}"), value: value.into() };
    let what = |key: &str| deny::database_denials(&[property(key, "true")]).first().map(|denial| denial.ops);
    for (key, expected) in [
        ("writing", Some(DeniedOps::Writing)),
        ("reading", Some(DeniedOps::Reading)),
        ("ddl", Some(DeniedOps::Ddl)),
        ("collectionDDL", Some(DeniedOps::DdlType(RateType::DdlCollection))),
        ("partitionDDL", Some(DeniedOps::DdlType(RateType::DdlPartition))),
        ("index", Some(DeniedOps::DdlType(RateType::DdlIndex))),
        ("flush", Some(DeniedOps::DdlType(RateType::DdlFlush))),
        ("compaction", Some(DeniedOps::DdlType(RateType::DdlCompaction))),
        ("breathing", None),
    ] {
        assert_eq!(what(key), expected, "{key}");
    }
    assert!(deny::database_denials(&[property("ddl", "false")]).is_empty());
    for kind in RATE_TYPES {
        let covering = [DeniedOps::Reading, DeniedOps::Writing, DeniedOps::Ddl].map(|what| what.covers(kind));
        assert_eq!(covering.iter().filter(|covers| **covers).count(), 1, "{kind:?}");
    }
    let quota = settings("{enabled: true, force_deny_writing: true}");
    let codes: Vec<_> = deny::cluster_denials(&quota, true).iter().map(|denial| (denial.ops, denial.code)).collect();
    assert_eq!(codes, [(DeniedOps::Writing, ErrorCode::ForceDeny), (DeniedOps::Ddl, ErrorCode::DiskQuotaExhausted)]);
    let off = QuotaConfig { enabled: false, ..quota };
    assert!(deny::cluster_denials(&off, false).is_empty());
}

const LIMITED_METHODS: MethodTable = MethodTable {
    service: "milvus.proto.milvus.MilvusService",
    api: ApiKind::Milvus,
    methods: &[
        MethodSpec::write("CreateCollection").rate(RateType::DdlCollection),
        MethodSpec::write("DropCollection").rate(RateType::DdlCollection),
        MethodSpec::write("CreateIndex").rate(RateType::DdlIndex),
        MethodSpec::leader("Flush").rate(RateType::DdlFlush),
        MethodSpec::write("ManualCompaction").rate(RateType::DdlCompaction),
        MethodSpec::write("CreateDatabase").rate(RateType::Ddldb),
        MethodSpec::write("AlterDatabase").rate(RateType::Ddldb),
    ],
};

/// The rate limiter of one of three nodes. The state contains the databases `default` and `shelf`.
struct Fixture {
    limiter: RateLimiter,
    clock: Arc<FakeClock>,
    raft: Arc<SoloRaftNode>,
}

impl Fixture {
    async fn new(yaml: &str) -> Self {
        let raft = SoloRaftNode::new();
        raft.lead(1);
        *raft.members.lock() = (1..=3).map(|id| ClusterMember { id, ..ClusterMember::default() }).collect();
        let clock = FakeClock::at(1);
        let config = LiveConfig::new(Config { quota: settings(yaml), ..Config::default() });
        let limiter = RateLimiter::new(raft.clone(), clock.clone(), config, &LIMITED_METHODS, &Metrics::new()).unwrap();
        let fixture = Fixture { limiter, clock, raft };
        let shelf = CreateDatabase { name: "shelf".into(), properties: vec![], ts: 1, limits: DdlLimits::default() };
        fixture.propose(Command::CreateDatabase(shelf)).await;
        fixture
    }

    async fn propose(&self, command: Command) {
        let clock = Arc::new(GuardedClock::new(self.clock.clone(), 60_000));
        clock.mark_verified(1);
        Proposer::new(self.raft.clone(), clock).propose_internal(1, command).await.unwrap();
    }

    /// Creates a collection in the default database.
    async fn create(&self, name: &str) {
        let id = FieldSchema {
            name: "id".into(),
            data_type: DataType::Int64.into(),
            is_primary_key: true,
            ..Default::default()
        };
        let schema = CollectionSchema { name: name.into(), fields: vec![id], ..Default::default() };
        let create = CreateCollection {
            database: String::new(),
            name: name.into(),
            schema: schema.encode_to_vec(),
            shards: 1,
            consistency: 0,
            properties: vec![],
            partitions: vec!["_default".into()],
            ts: 1,
            limits: DdlLimits::default(),
        };
        self.propose(Command::CreateCollection(create)).await;
    }

    async fn deny(&self, key: &str, value: &str) {
        let set = vec![(format!("database.force.deny.{key}"), value.to_owned())];
        self.propose(Command::AlterDatabase(AlterDatabase { name: "shelf".into(), set, delete: vec![] })).await;
    }

    /// Returns Milvus' code and text, or 0.
    fn call(&self, method: &str, message: &impl Message) -> (i32, String) {
        self.call_on(method, message, "")
    }

    fn call_on(&self, method: &str, message: &impl Message, connection: &str) -> (i32, String) {
        let counted = self.limiter.limited_method(&format!("/milvus.proto.milvus.MilvusService/{method}")).unwrap();
        let mut headers = HeaderMap::new();
        headers.insert("dbname", HeaderValue::from_str(connection).unwrap());
        let error = self.limiter.admit(counted, &message.encode_to_vec(), &headers).err().map(|no| no.to_status());
        error.map_or((0, String::new()), |status| {
            assert_eq!(status.retriable, status.code == 8);
            (status.code, status.reason)
        })
    }

    fn count_admitted(&self, database: &str, calls: usize) -> usize {
        let create = CreateCollectionRequest { db_name: database.into(), ..Default::default() };
        (0..calls).filter(|_| self.call("CreateCollection", &create).0 == 0).count()
    }
}

#[tokio::test]
async fn each_node_admits_its_share_for_the_cluster_and_for_each_database() {
    let fixture = Fixture::new("{enabled: true, ddl: {enabled: true, collection: {cluster: 30, database: 12}}}").await;
    // A third of 12 for each database, and a third of 30 for all together.
    assert_eq!(
        (
            fixture.count_admitted("default", 20),
            fixture.count_admitted("shelf", 20),
            fixture.count_admitted("nowhere", 20)
        ),
        (4, 4, 2)
    );
    fixture.clock.advance(500);
    assert_eq!((fixture.count_admitted("shelf", 20), fixture.count_admitted("", 20)), (2, 2));
    let refused = fixture.call("CreateCollection", &CreateCollectionRequest::default());
    let text = "request is rejected by grpc RateLimiter middleware, please retry later: rate limit exceeded[rate=12]";
    assert_eq!(refused, (8, text.to_owned()));
    // The connection's database counts if the message names none.
    fixture.clock.advance(10_000);
    assert_eq!(fixture.count_admitted("shelf", 20), 4);
    assert_eq!(fixture.call_on("DropCollection", &CreateCollectionRequest::default(), "shelf").0, 8);
    assert_eq!(fixture.call_on("DropCollection", &CreateCollectionRequest::default(), "default").0, 0);
    // Other kinds are not limited.
    assert_eq!(fixture.call("CreateIndex", &CreateIndexRequest::default()).0, 0);
    // With two nodes removed, this one has the whole rate.
    fixture.raft.members.lock().truncate(1);
    fixture.clock.advance(10_000);
    assert_eq!(fixture.count_admitted("default", 20), 12);
}

#[tokio::test]
async fn compactions_are_counted_by_database() {
    let fixture = Fixture::new("{enabled: true, compaction: {enabled: true, database: 3}}").await;
    let compact = |database: &str| {
        fixture.call("ManualCompaction", &ManualCompactionRequest { db_name: database.into(), ..Default::default() }).0
    };
    assert_eq!((compact("shelf"), compact("shelf"), compact("default")), (0, 8, 0));
}

#[tokio::test]
async fn a_compaction_by_id_is_denied_by_the_database_of_its_collection() {
    let fixture = Fixture::new("{enabled: true}").await;
    fixture.propose(Command::CreateCollection(create_collection("shelf", "books"))).await;
    fixture.create("other").await;
    fixture.deny("compaction", "true").await;
    let compact = |database: &str, name: &str, connection: &str| {
        let view = fixture.raft.view().unwrap();
        let collection_id = view.collection(view.database(database).unwrap().unwrap().id, name).unwrap().unwrap().id;
        fixture
            .call_on("ManualCompaction", &ManualCompactionRequest { collection_id, ..Default::default() }, connection)
            .0
    };
    assert_eq!((compact("shelf", "books", "default"), compact("default", "other", "shelf")), (9, 0));
}

#[tokio::test]
async fn rates_and_denials_apply_by_default() {
    let fixture = Fixture::new("{}").await;
    fixture.create("a").await;
    let flush = FlushRequest { collection_names: vec!["a".into()], ..Default::default() };
    assert_eq!((fixture.call("Flush", &flush).0, fixture.call("Flush", &flush).0), (0, 8));
    fixture.deny("flush", "true").await;
    assert_eq!(fixture.call("Flush", &FlushRequest { db_name: "shelf".into(), ..flush }).0, 9);

    let rate = [("collection.insertRate.max.mb", "1")];
    fixture.propose(roost_state_machine::state::testing::alter("a", &rate, &[])).await;
    let quota = &settings("{}");
    let catalog = tree::read(&fixture.raft.view().unwrap(), quota).unwrap();
    let input = tree::LimiterTreeInput { quota, disk_full: false, proxies: 1, factors: &Default::default() };
    assert!(!tree::build(input, &catalog).limiter.unwrap().rates.is_empty());
    let mut collections = catalog.values().flat_map(|database| database.collections.values());
    assert!(collections.any(|collection| !collection.rates.is_empty()));
}

#[tokio::test]
async fn flushes_are_counted_by_collection() {
    let fixture = Fixture::new("{enabled: true}").await;
    for name in ["a", "b"] {
        fixture.create(name).await;
    }
    let flush = |names: &[&str]| {
        let collection_names = names.iter().map(|name| name.to_string()).collect();
        fixture.call("Flush", &FlushRequest { collection_names, ..Default::default() }).0
    };
    assert_eq!((flush(&["a"]), flush(&["a", "b"]), flush(&["b", "b"]), flush(&["b"])), (0, 8, 0, 8));
    assert_eq!((flush(&["missing"]), flush(&["missing"])), (0, 0));
    // The leader has the whole rate of 0.1 per second.
    fixture.clock.advance(9_000);
    assert_eq!(flush(&["a"]), 8);
    fixture.clock.advance(1_000);
    assert_eq!(flush(&["a", "b"]), 0);
}

#[tokio::test]
async fn denials_take_effect_and_end_at_once() {
    let fixture = Fixture::new("{enabled: true}").await;
    let of = |database: &str| CreateCollectionRequest { db_name: database.into(), ..Default::default() };
    let denied = (9, "quota exceeded[reason=access has been disabled by the administrator]".to_owned());
    fixture.deny("collectionDDL", "true").await;
    assert_eq!(fixture.call("CreateCollection", &of("shelf")), denied);
    assert_eq!(fixture.call("CreateCollection", &of("default")).0, 0);
    assert_eq!(fixture.call("CreateIndex", &of("shelf")).0, 0);
    fixture.deny("ddl", "true").await;
    let index = CreateIndexRequest { db_name: "shelf".into(), ..Default::default() };
    assert_eq!(fixture.call("CreateIndex", &index), denied);
    // The call that ends the denial is still allowed.
    let alter = AlterDatabaseRequest { db_name: "shelf".into(), ..Default::default() };
    assert_eq!(fixture.call("AlterDatabase", &alter).0, 0);
    fixture.deny("ddl", "false").await;
    fixture.deny("collectionDDL", "false").await;
    assert_eq!(fixture.call("CreateCollection", &of("shelf")).0, 0);
    let closed = Fixture::new("{enabled: true, force_deny_ddl: true}").await;
    assert_eq!(closed.call("CreateDatabase", &CreateDatabaseRequest::default()), denied);
    let none = Fixture::new("{enabled: true, database: {enabled: true, cluster: 0}}").await;
    let reason = none.call("CreateDatabase", &CreateDatabaseRequest::default());
    assert_eq!(reason, (9, "quota exceeded[reason=rate type: DDLDB]".to_owned()));
}

/// Database `1` has the collections 10 and 11 (with two partitions), and database `2` is empty.
fn catalog() -> tree::CatalogLimits {
    let own = |rates: &[(RateType, f64)], partitions: &[i64]| tree::CollectionLimits {
        rates: rates.iter().copied().collect(),
        partitions: partitions.to_vec(),
        ..tree::CollectionLimits::default()
    };
    let collections = [(10, own(&[], &[])), (11, own(&[(RateType::DqlQuery, 9.0)], &[110, 111]))].into();
    [
        (1, tree::DatabaseLimits { collections, ..Default::default() }),
        (2, tree::DatabaseLimits { denials: vec![], ..Default::default() }),
    ]
    .into()
}

fn rates_at(root: &LimiterNode, path: &[i64]) -> Option<BTreeMap<RateType, f64>> {
    let node = path.iter().try_fold(root, |node, id| node.children.get(id))?;
    Some(node.limiter.as_ref()?.rates.iter().map(|rate| (rate.rt(), rate.r)).collect())
}

#[test]
fn the_tree_names_every_database_and_what_is_limited_below() {
    let quota = settings(
        "{enabled: true, flush: {enabled: false}, dml: {enabled: true, insert: {cluster: 8, partition: 2}}, \
         dql: {enabled: true, query: {database: 30}}}",
    );
    let factors = load::WriteLimits::default();
    let now = |proxies| tree::LimiterTreeInput { quota: &quota, disk_full: false, proxies, factors: &factors };
    let root = tree::build(now(2), &catalog());
    let unlimited = f64::MAX;
    let cluster = rates_at(&root, &[]).unwrap();
    assert_eq!(cluster.len(), RATE_TYPES.len());
    assert_eq!((cluster[&RateType::DmlInsert], cluster[&RateType::DdlIndex]), (4.0 * 1_048_576.0, unlimited));
    assert_eq!(rates_at(&root, &[1]).unwrap()[&RateType::DqlQuery], 15.0);
    assert_eq!(rates_at(&root, &[2]).unwrap()[&RateType::DqlQuery], 15.0);
    assert_eq!(rates_at(&root, &[1, 10]), None, "nothing limits it");
    assert_eq!(rates_at(&root, &[1, 11]).unwrap()[&RateType::DqlQuery], 4.5);
    assert_eq!(rates_at(&root, &[1, 11]).unwrap()[&RateType::DmlInsert], unlimited);
    assert_eq!(rates_at(&root, &[1, 11, 111]).unwrap()[&RateType::DmlInsert], 1_048_576.0);
    // Without proxies the rates are not divided.
    assert_eq!(rates_at(&tree::build(now(0), &catalog()), &[1]).unwrap()[&RateType::DqlQuery], 30.0);
    let properties = [("collection.insertRate.max.mb", "2"), ("collection.queryRate.max.qps", "-1"), ("x", "1")]
        .map(|(key, value)| store::Property { key: key.into(), value: value.into() });
    assert_eq!(tree::overrides(&properties), [(RateType::DmlInsert, 2_097_152.0)].into());
}

#[test]
fn a_ceiling_replaces_the_rate_of_databases_and_a_property_only_lowers_that_of_collections() {
    let quota = settings("{enabled: true, dql: {enabled: true, query: {database: 30, collection: 3}}}");
    let mut catalog = catalog();
    catalog.get_mut(&1).unwrap().rates = [(RateType::DqlQuery, 50.0), (RateType::DmlInsert, 7.0)].into();
    let mut factors = load::WriteLimits::default();
    factors.full.memory.insert(1, [10].into());
    let input = tree::LimiterTreeInput { quota: &quota, disk_full: false, proxies: 1, factors: &factors };
    let root = tree::build(input, &catalog);
    let rate = |path: &[i64], kind| rates_at(&root, path).unwrap()[&kind];
    assert_eq!([&[1][..], &[2], &[1, 11]].map(|path| rate(path, RateType::DqlQuery)), [50.0, 30.0, 3.0]);
    assert_eq!(rate(&[1], RateType::DmlInsert), 7.0, "although quota.dml.enabled is false");
    assert_eq!([10, 11].map(|id| rate(&[1, id], RateType::DmlInsert)), [0.0, f64::MAX], "only 10 is loaded");
}

/// Regression: databases that were not read before the limit was reached were missing, so proxies forgot their limits.
#[tokio::test]
async fn every_database_is_in_the_tree_even_if_not_every_collection_fits() {
    let fixture = Fixture::new("{enabled: true}").await;
    for name in ["a", "b", "c"] {
        fixture.create(name).await;
    }
    let view = fixture.raft.view().unwrap();
    let quota = QuotaConfig::default();
    let read = |most| {
        let found = tree::read_up_to(most, &view, &quota).unwrap();
        found.values().map(|database| database.collections.len()).collect::<Vec<_>>()
    };
    assert_eq!((read(0), read(2), read(3)), (vec![0, 0], vec![2, 0], vec![3, 0]));
}

#[test]
fn denied_kinds_have_a_rate_of_zero_and_a_reason() {
    let quota = settings("{enabled: true, force_deny_reading: true}");
    let mut databases = catalog();
    let property = |key: &str| store::Property { key: format!("database.force.deny.{key}"), value: "true".into() };
    databases.get_mut(&2).unwrap().denials = deny::database_denials(&[property("writing"), property("index")]);
    let factors = load::WriteLimits::default();
    let root = tree::build(
        tree::LimiterTreeInput { quota: &quota, disk_full: true, proxies: 3, factors: &factors },
        &databases,
    );
    let cluster = rates_at(&root, &[]).unwrap();
    assert!(cluster.values().all(|rate| *rate == 0.0), "{cluster:?}");
    let limiter = root.limiter.as_ref().unwrap();
    let states = [QuotaState::DenyToRead, QuotaState::DenyToWrite, QuotaState::DenyToDdl].map(i32::from);
    assert_eq!(limiter.states, states);
    let codes = [ErrorCode::ForceDeny, ErrorCode::DiskQuotaExhausted, ErrorCode::DiskQuotaExhausted].map(i32::from);
    assert_eq!((limiter.codes.as_slice(), limiter.reasons.len()), (&codes[..], 3));
    let shelf = rates_at(&root, &[2]).unwrap();
    let denied: Vec<_> = shelf.iter().filter(|(_, rate)| **rate == 0.0).map(|(kind, _)| *kind).collect();
    assert_eq!(denied, [RateType::DdlIndex, RateType::DmlInsert, RateType::DmlDelete, RateType::DmlBulkLoad]);
    assert_eq!(root.children[&2].limiter.as_ref().unwrap().states, [i32::from(QuotaState::DenyToWrite)]);
}

proptest! {
    /// For any configuration, the proxies together may admit the cluster's rate on every level and for every kind, and
    /// nothing that is denied.
    #[test]
    fn shares_add_up(
        rates in proptest::collection::vec(prop_oneof![Just(-1.0), 0.0..1e6f64], 4),
        proxies in 1..50usize,
        denied: bool,
        own in proptest::option::of(0.0..1e6f64),
    ) {
        let yaml = format!(
            "{{enabled: true, force_deny_writing: {denied}, dml: {{enabled: true, delete: {{cluster: {}, database: {}, \
             collection: {}, partition: {}}}}}}}",
            rates[0], rates[1], rates[2], rates[3]
        );
        let quota = settings(&yaml);
        let mut databases = catalog();
        let collection = databases.get_mut(&1).unwrap().collections.get_mut(&11).unwrap();
        collection.rates.extend(own.map(|rate| (RateType::DmlDelete, rate)));
        let factors = load::WriteLimits::default();
        let input = tree::LimiterTreeInput { quota: &quota, disk_full: false, proxies, factors: &factors };
        let root = tree::build(input, &databases);
        prop_assert_eq!(root.children.len(), 2);
        for (path, level) in [(&[][..], RateScope::Cluster), (&[1], RateScope::Database),
            (&[1, 11], RateScope::Collection), (&[1, 11, 110], RateScope::Partition)]
        {
            let own = own.filter(|_| level == RateScope::Collection);
            let set = own.or_else(|| rate_limit(&quota, RateType::DmlDelete, level));
            let Some(found) = rates_at(&root, path) else {
                prop_assert!(set.is_none());
                continue;
            };
            let share = found[&RateType::DmlDelete];
            match (set, denied && level == RateScope::Cluster) {
                (_, true) => prop_assert_eq!(share, 0.0),
                (None, _) => prop_assert_eq!(share, f64::MAX),
                (Some(rate), _) => prop_assert!((share * proxies as f64 - rate).abs() <= rate * 1e-9),
            }
        }
    }
}
