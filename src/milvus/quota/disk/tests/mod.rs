//! Tests of disk quotas on an in-memory state: the limits that proxies receive, and how much an import may add.

mod order;

use std::future::ready;
use std::sync::Arc;

use roost_cluster::leader::LeaderTask;
use roost_cluster::leader::clock::fake::FakeClock;
use roost_cluster::raft_node::RaftNode;
use roost_cluster::testing::{SoloRaftNode, wait_until};
use roost_config::{Config, LiveConfig};
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::common::ErrorCode;
use roost_state_machine::pb::internal::RateType;
use roost_state_machine::pb::milvus::QuotaState;
use roost_state_machine::pb::proxy::LimiterNode;
use roost_state_machine::state::Event;
use roost_state_machine::state::engine::tables::{COLLECTIONS, DATABASE_COLLECTIONS, DATABASE_NAMES, DATABASES};

use super::*;
use crate::quota::load::{LoadCollector, NodeLoads, RateFactor, WriteLimits};
use crate::quota::tree::{self, LimiterTreeInput};
use crate::quota::{DISK_QUOTA_DENIAL, RateScope};

const MIB: i64 = 1 << 20;

fn settings(disk: &str) -> Arc<QuotaConfig> {
    let yaml = format!(
        "{{enabled: true, collect_interval_ms: 5, flush: {{enabled: false}}, protections: {{disk: {{{disk}}}, \
         level0_rows: {{enabled: true, low: 100, high: 200}}}}}}"
    );
    Arc::new(serde_yaml_ng::from_str(&yaml).unwrap())
}

fn config(disk: &str) -> Config {
    Config { quota: QuotaConfig::clone(&settings(disk)), ..Config::default() }
}

/// A state change, which is applied together with the event that its command would emit.
#[derive(Clone, Debug)]
enum Change {
    /// Sets the size in MiB and the deleted rows of a collection's partition.
    Size {
        collection: i64,
        partition: i64,
        mib: i64,
        deleted: i64,
    },
    /// Creates or alters a database.
    Database {
        id: i64,
        properties: Properties,
    },
    DropDatabase {
        id: i64,
    },
    /// Creates or alters a collection, or moves it to another database.
    Collection {
        id: i64,
        database: i64,
        properties: Properties,
    },
    DropCollection {
        id: i64,
    },
}

type Properties = Vec<(&'static str, String)>;

fn to_properties(properties: &Properties) -> Vec<store::Property> {
    properties.iter().map(|(key, value)| store::Property { key: (*key).into(), value: value.clone() }).collect()
}

fn apply(raft: &SoloRaftNode, change: &Change) {
    raft.write(|txn| {
        let event = match change.clone() {
            Change::Size { collection, partition, mib, deleted } => {
                let totals = store::SegmentTotals {
                    segments: 1,
                    deleted_rows: deleted,
                    disk_bytes: mib * MIB,
                    ..store::SegmentTotals::default()
                };
                match mib {
                    0 => SEGMENT_TOTALS.delete(txn, &(collection, partition)),
                    _ => SEGMENT_TOTALS.put(txn, &(collection, partition), &totals),
                }
                Event::SegmentsChanged { collection_id: collection }
            }
            Change::Database { id, properties } => {
                let name = format!("d{id}");
                let ceilings = DATABASES.get_or_default(txn, &id).unwrap().ceilings;
                let properties = to_properties(&properties);
                let row = store::Database { id, name: name.clone(), properties, created_ts: 1, ceilings };
                DATABASES.put(txn, &id, &row);
                DATABASE_NAMES.put(txn, &name, &store::Reference { id });
                Event::DatabaseAltered { database_id: id, name }
            }
            Change::DropDatabase { id } => {
                let name = format!("d{id}");
                DATABASES.delete(txn, &id);
                DATABASE_NAMES.delete(txn, &name);
                Event::DatabaseDropped { database_id: id, name }
            }
            Change::Collection { id, database, properties } => {
                let old = COLLECTIONS.get(txn, &id).unwrap();
                if let Some(old) = &old {
                    DATABASE_COLLECTIONS.delete(txn, &(old.database_id, id));
                }
                let name = format!("c{id}");
                let properties = to_properties(&properties);
                let row = store::Collection { id, database_id: database, properties, ..store::Collection::default() };
                COLLECTIONS.put(txn, &id, &row);
                DATABASE_COLLECTIONS.put(txn, &(database, id), &store::Present {});
                match old {
                    Some(old) if old.database_id != database => Event::CollectionRenamed {
                        old_database_id: old.database_id,
                        old_name: name.clone(),
                        database_id: database,
                        name,
                        collection_id: id,
                    },
                    Some(_) => Event::CollectionAltered { database_id: database, collection_id: id, name },
                    None => Event::CollectionCreated { database_id: database, collection_id: id, name },
                }
            }
            Change::DropCollection { id } => {
                let old = COLLECTIONS.get(txn, &id).unwrap().unwrap_or_default();
                COLLECTIONS.delete(txn, &id);
                DATABASE_COLLECTIONS.delete(txn, &(old.database_id, id));
                Event::CollectionDropped { database_id: old.database_id, collection_id: id, name: format!("c{id}") }
            }
        };
        vec![event]
    });
}

/// Two databases, with the collections 10 and 11 in the first and 20 in the second.
fn fixture() -> Arc<SoloRaftNode> {
    let raft = SoloRaftNode::new();
    raft.lead(1);
    for id in [1, 2] {
        apply(&raft, &Change::Database { id, properties: vec![] });
    }
    for (id, database) in [(10, 1), (11, 1), (20, 2)] {
        apply(&raft, &Change::Collection { id, database, properties: vec![] });
    }
    raft
}

fn size(collection: i64, partition: i64, mib: i64) -> Change {
    Change::Size { collection, partition, mib, deleted: 0 }
}

fn build(raft: &SoloRaftNode, quota: &QuotaConfig, factors: &WriteLimits) -> LimiterNode {
    let view = raft.view().unwrap();
    let catalog = tree::read(&view, quota).unwrap();
    tree::build(LimiterTreeInput { quota, disk_full: false, proxies: 1, factors }, &catalog)
}

/// Returns the paths of the nodes that deny writes, with the text for clients.
fn denied_paths(root: &LimiterNode) -> Vec<(Vec<i64>, String)> {
    let mut found = Vec::new();
    let mut open = vec![(Vec::new(), root)];
    while let Some((path, node)) = open.pop() {
        let limiter = node.limiter.as_ref().unwrap();
        if let [code] = limiter.codes[..] {
            assert_eq!(
                (code, limiter.states[0]),
                (ErrorCode::DiskQuotaExhausted.into(), QuotaState::DenyToWrite.into())
            );
            let none = limiter.rates.iter().filter(|rate| rate.r == 0.0).map(|rate| rate.rt());
            assert_eq!(none.collect::<Vec<_>>(), [RateType::DmlInsert, RateType::DmlBulkLoad], "deletes go on");
            found.push((path.clone(), limiter.reasons[0].clone()));
        }
        open.extend(node.children.iter().map(|(id, child)| ([path.clone(), vec![*id]].concat(), child)));
    }
    found.sort();
    found
}

fn usage(raft: &SoloRaftNode, quota: &QuotaConfig) -> DiskQuotaUsage {
    DiskQuotaUsage::read(raft.view().unwrap().as_ref(), &quota.protections).unwrap()
}

#[test]
fn a_scope_is_full_from_its_quota_on() {
    let denied_paths = |disk: &str, changes: &[Change]| {
        let raft = fixture();
        let quota = settings(disk);
        for change in changes.iter() {
            apply(&raft, change);
        }
        let full = usage(&raft, &quota).full().clone();
        let found = denied_paths(&build(&raft, &quota, &WriteLimits::new(BTreeMap::new(), full)));
        found.into_iter().map(|(path, reason)| (path, reason == "disk quota exceeded")).collect::<Vec<_>>()
    };
    let sizes = [size(10, 100, 3), size(10, 101, 2), size(11, 110, 4), size(20, 200, 1)];
    assert!(denied_paths("", &sizes).is_empty());
    assert_eq!(denied_paths("cluster: 10", &sizes), [(vec![], false)], "with the text for the cluster");
    assert!(denied_paths("cluster: 10.001", &sizes).is_empty());
    assert_eq!(denied_paths("database: 9", &sizes), [(vec![1], true)]);
    assert_eq!(denied_paths("collection: 5", &sizes), [(vec![1, 10], true)]);
    assert_eq!(denied_paths("partition: 4", &sizes), [(vec![1, 11, 110], true)]);
    assert!(denied_paths("enabled: false, cluster: 1, database: 1, collection: 1, partition: 1", &sizes).is_empty());
    // Properties only lower the settings, and invalid ones do not count.
    let with = |key: &'static str, value: &str| {
        let properties = vec![(key, value.to_owned())];
        let own = if key.starts_with("database") {
            Change::Database { id: 1, properties }
        } else {
            Change::Collection { id: 10, database: 1, properties }
        };
        [&sizes[..], &[own]].concat()
    };
    assert_eq!(denied_paths("", &with("database.diskQuota.mb", "9")), [(vec![1], true)]);
    assert_eq!(denied_paths("database: 9", &with("database.diskQuota.mb", "9.5")), [(vec![1], true)]);
    assert_eq!(denied_paths("database: 9", &with("database.diskQuota.mb", "much")), [(vec![1], true)]);
    assert_eq!(denied_paths("", &with("collection.diskProtection.diskQuota.mb", "5")), [(vec![1, 10], true)]);
    let raised = with("collection.diskProtection.diskQuota.mb", "6");
    assert_eq!(denied_paths("collection: 5", &raised), [(vec![1, 10], true)]);
    assert_eq!(denied_paths("", &with("partition.diskProtection.diskQuota.mb", "3")), [(vec![1, 10, 100], true)]);
    // The files of a dropped collection count for the cluster until they are dropped too.
    let dropped = [&sizes[..], &[Change::DropCollection { id: 11 }]].concat();
    assert_eq!(
        denied_paths("cluster: 10, database: 6, collection: 4.5", &dropped),
        [(vec![], false), (vec![1, 10], true)]
    );
}

#[test]
fn a_ceiling_replaces_the_setting_and_a_property_only_lowers_it() {
    let quota = |disk: &str, ceiling: u64, property: &str| {
        let amounts = [(Ceiling::Disk.name().to_owned(), ceiling << 20)].into();
        let ceilings = Some(store::Ceilings { amounts, ..store::Ceilings::default() });
        let properties = to_properties(&vec![("database.diskQuota.mb", property.to_owned())]);
        let row = store::Database { ceilings, properties, ..store::Database::default() };
        database_quota(&settings(disk).protections, &row) / MIB as f64
    };
    assert_eq!([quota("database: 5", 9, ""), quota("", 9, "99"), quota("", 9, "inf")], [9.0; 3]);
    assert_eq!([quota("", 9, "3"), quota("", 9, "NaN"), quota("", 9, "-1")], [3.0, 9.0, 9.0]);
}

#[test]
fn texts_are_those_of_milvus() {
    assert_eq!(DISK_QUOTA_DENIAL.reason(), "disk quota exceeded, please allocate more resources");
    assert_eq!(DISK_QUOTA_DENIAL.detail(RateScope::Cluster), "cluster disk quota exceeded");
    let Rejection::Denied { reason } = DISK_QUOTA_DENIAL.rejection() else { panic!("not a denial") };
    assert_eq!(reason, DISK_QUOTA_DENIAL.reason());
    let status = DISK_QUOTA_DENIAL.rejection().to_status();
    let text = "quota exceeded[reason=disk quota exceeded, please allocate more resources]";
    assert_eq!((status.code, status.reason.as_str()), (9, text));
}

/// The collector publishes the limits derived from segments and properties, even if no Milvus node is registered.
#[tokio::test]
async fn writes_are_denied_above_the_quota_and_go_on_below_it() {
    let raft = fixture();
    let quota = settings("collection: 5");
    let loads = Arc::<NodeLoads>::default();
    apply(&raft, &size(10, 100, 6));
    let clock = FakeClock::at(1);
    let collector =
        LoadCollector::new(clock, LiveConfig::new(config("collection: 5")), "by-dev", &"by-dev".into(), loads.clone());
    let leader = raft.leader(1);
    let task = tokio::spawn(async move { collector.run(&leader).await });
    let now = || {
        let latest = loads.latest()?;
        Some(denied_paths(&build(&raft, &quota, &latest.factors)).into_iter().map(|(path, _)| path).collect::<Vec<_>>())
    };
    wait_until("a full collection", || now() == Some(vec![vec![1, 10]])).await;
    assert_eq!(loads.denials(), [], "the cluster has room");
    let none = RateFactor { value: 0.0, code: ErrorCode::DiskQuotaExhausted };
    let shown: Vec<_> = loads.latest().unwrap().factors.iter().map(|(id, factor)| (*id, *factor)).collect();
    assert_eq!(shown, [(10, none)]);

    apply(&raft, &size(10, 100, 4));
    wait_until("space again", || now() == Some(vec![])).await;
    let properties = vec![("database.diskQuota.mb", "4".to_owned())];
    apply(&raft, &Change::Database { id: 1, properties });
    wait_until("a full database", || now() == Some(vec![vec![1]])).await;

    // Deletes that are not applied yet slow all writes down.
    let slow = || loads.latest().unwrap().factors.throttled.get(&20).copied();
    assert_eq!(slow(), None);
    apply(&raft, &Change::Size { collection: 20, partition: 200, mib: 1, deleted: 150 });
    wait_until("half of the rate", || slow().is_some_and(|factor| factor.value == 0.5)).await;
    apply(&raft, &Change::Size { collection: 20, partition: 200, mib: 1, deleted: 200 });
    let denied_paths = RateFactor { value: 0.0, code: ErrorCode::MemoryQuotaExhausted };
    wait_until("no writes", || slow() == Some(denied_paths)).await;
    task.abort();
    assert!(task.await.is_err());
    assert!(loads.latest().is_none(), "only a leader knows");
}

#[tokio::test]
async fn changed_quotas_apply_to_sizes_that_have_not_changed() {
    let raft = fixture();
    apply(&raft, &size(10, 100, 6));
    let changed = |disk: &str, enabled: bool| {
        let mut config = config(disk);
        config.quota.enabled = enabled;
        // Only the change itself can start a round.
        config.quota.collect_interval_ms = 600_000;
        config
    };
    let live = LiveConfig::new(changed("collection: 5", false));
    let loads = Arc::<NodeLoads>::default();
    let collector = LoadCollector::new(FakeClock::at(1), live.clone(), "by-dev", &"by-dev".into(), loads.clone());
    let leader = raft.leader(1);
    let task = tokio::spawn(async move { collector.run(&leader).await });
    tokio::task::yield_now().await;
    live.replace(changed("collection: 5", true));
    let full = || loads.latest().map(|latest| latest.factors.full.clone());
    wait_until("a denial", || full().is_some_and(|full| full.collections.contains(&10))).await;
    live.replace(changed("collection: 7", true));
    wait_until("more space", || full().is_some_and(|full| full.is_empty())).await;
    live.replace(changed("database: 5", true));
    wait_until("a full database", || full().is_some_and(|full| full.databases.contains(&1))).await;
    live.replace(changed("cluster: 5", true));
    wait_until("a full cluster", || loads.denials() == [DISK_QUOTA_DENIAL]).await;
    live.replace(changed("database: 5", false));
    wait_until("no quotas", || loads.latest().is_none()).await;
    task.abort();
}

#[tokio::test]
async fn missed_changes_are_read_again() {
    let raft = fixture();
    let quota = settings("collection: 5");
    let mut tracker = DiskUsageTracker::new(raft.clone());
    tracker.update(&quota.protections).await.unwrap();
    assert!(tracker.usage().full().is_empty());
    // More changes than a subscriber may fall behind.
    for mib in 0..200 {
        apply(&raft, &size(10, 100, mib));
    }
    tracker.track_during(ready(())).await;
    tracker.update(&quota.protections).await.unwrap();
    assert_eq!(tracker.usage(), &usage(&raft, &quota));
    assert!(tracker.usage().full().collections.contains(&10));
    // A snapshot replaces rows without their events.
    raft.write(|txn| {
        SEGMENT_TOTALS.delete(txn, &(10, 100));
        vec![Event::GarbageChanged]
    });
    raft.notify_snapshot_installed();
    tracker.track_during(ready(())).await;
    tracker.update(&quota.protections).await.unwrap();
    assert!(tracker.usage().full().is_empty());
}

#[test]
fn an_import_learns_how_much_space_is_left() {
    let raft = fixture();
    for change in [size(10, 100, 3), size(10, 101, 1), size(11, 110, 4), size(20, 200, 2)] {
        apply(&raft, &change);
    }
    let left = |disk: &str, collection: i64, partitions: &[i64]| {
        let view = raft.view().unwrap();
        let left = remaining_disk_quota(view.as_ref(), &settings(disk), collection, partitions).unwrap();
        left.map(|bytes| bytes as f64 / MIB as f64)
    };
    assert_eq!(left("", 10, &[]), None);
    assert_eq!(left("enabled: false, cluster: 1", 10, &[]), None);
    assert_eq!(left("cluster: 10.5", 10, &[]), Some(0.5));
    assert_eq!(left("cluster: 9", 10, &[]), Some(0.0), "never negative");
    assert_eq!(left("database: 9", 10, &[]), Some(1.0));
    assert_eq!(left("database: 9", 20, &[]), Some(7.0));
    assert_eq!(left("cluster: 100, database: 90, collection: 6", 10, &[]), Some(2.0));
    assert_eq!(left("partition: 4", 10, &[100]), Some(1.0));
    assert_eq!(left("partition: 4", 10, &[100, 101]), Some(4.0));
    assert_eq!(left("collection: 1", 99, &[]), None, "the import itself finds no collection");
}
