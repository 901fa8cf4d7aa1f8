//! Property test: the limiter tree for proxies depends only on the final state, not on the order of changes.

use proptest::prelude::*;
use roost_cluster::raft_node;

use super::*;
use crate::quota::disk::usage::StaleScopes;

const SETTINGS: &str = "cluster: 14, database: 8, collection: 5, partition: 3";

/// The reference implementation: compares each quota, which a property only lowers, with the rows in its scope.
fn expected_full_scopes(read: &dyn Read, quota: &QuotaConfig) -> ExhaustedScopes {
    let totals = SEGMENT_TOTALS.page(read, &(), None, usize::MAX).unwrap();
    let collections: BTreeMap<i64, store::Collection> =
        COLLECTIONS.page(read, &(), None, usize::MAX).unwrap().into_iter().collect();
    let is_full = |own: &[store::Property], key: &str, set: f64, belongs: &dyn Fn(i64, i64) -> bool| {
        let own = own.iter().find(|property| property.key == key);
        let most = own.map_or(set, |property| set.min(property.value.parse::<f64>().unwrap() * MIB as f64));
        let rows = totals.iter().filter(|((collection, partition), _)| belongs(*collection, *partition));
        let bytes: i64 = rows.map(|(_, row)| row.disk_bytes).sum();
        bytes > 0 && bytes as f64 >= most
    };
    let disk = &quota.protections.disk;
    let cluster = is_full(&[], "", disk.cluster.bytes(), &|_, _| true);
    let mut full = ExhaustedScopes { cluster, ..ExhaustedScopes::default() };
    for (id, database) in DATABASES.page(read, &(), None, usize::MAX).unwrap() {
        let belongs = |collection, _| collections.get(&collection).is_some_and(|row| row.database_id == id);
        if is_full(&database.properties, DATABASE_QUOTA_KEY, disk.database.bytes(), &belongs) {
            full.databases.insert(id);
        }
    }
    for (id, row) in &collections {
        if is_full(&row.properties, COLLECTION_QUOTA_KEY, disk.collection.bytes(), &|collection, _| collection == *id) {
            full.collections.insert(*id);
        }
    }
    for ((id, partition), _) in &totals {
        let Some(row) = collections.get(id) else { continue };
        if is_full(&row.properties, PARTITION_QUOTA_KEY, disk.partition.bytes(), &|one, other| {
            (one, other) == (*id, *partition)
        }) {
            full.partitions.entry(*id).or_default().insert(*partition);
        }
    }
    full
}

fn properties(keys: &'static [&'static str]) -> impl Strategy<Value = Properties> {
    proptest::sample::subsequence(keys, 0..=keys.len()).prop_flat_map(|keys| {
        let values = proptest::collection::vec(0..12_u8, keys.len());
        values.prop_map(move |values| {
            keys.iter().zip(values).map(|(key, value)| (*key, value.to_string())).collect::<Properties>()
        })
    })
}

fn change() -> impl Strategy<Value = Change> {
    let databases = 1..4_i64;
    let collections = 10..14_i64;
    prop_oneof![
        8 => (collections.clone(), 100..103_i64, 0..7_i64, 0..300_i64)
            .prop_map(|(collection, partition, mib, deleted)| Change::Size { collection, partition, mib, deleted }),
        2 => (databases.clone(), properties(&[DATABASE_QUOTA_KEY]))
            .prop_map(|(id, properties)| Change::Database { id, properties }),
        1 => databases.clone().prop_map(|id| Change::DropDatabase { id }),
        4 => (collections.clone(), databases, properties(&[COLLECTION_QUOTA_KEY, PARTITION_QUOTA_KEY]))
            .prop_map(|(id, database, properties)| Change::Collection { id, database, properties }),
        1 => collections.prop_map(|id| Change::DropCollection { id }),
    ]
}

proptest! {
    /// Batches of any length are read at once, as after a busy or an idle interval.
    #[test]
    fn the_order_of_changes_does_not_matter(batches in proptest::collection::vec(
        proptest::collection::vec(change(), 0..6), 1..10,
    )) {
        let raft = SoloRaftNode::new();
        let quota = settings(SETTINGS);
        let mut changes = raft.changes();
        let mut kept = DiskQuotaUsage::default();
        for batch in &batches {
            for change in batch.iter() {
                apply(&raft, change);
            }
            let mut stale = StaleScopes::default();
            while let Some(raft_node::StateChange::Events(events)) = changes.try_next() {
                for event in events.iter() {
                    stale.record(event);
                }
            }
            kept.update(raft.view().unwrap().as_ref(), &stale, &quota.protections).unwrap();
        }
        prop_assert_eq!(&kept, &usage(&raft, &quota));
        let expected_full_scopes = expected_full_scopes(raft.view().unwrap().as_ref(), &quota);
        prop_assert_eq!(kept.full(), &expected_full_scopes);
        let tree = |full: &ExhaustedScopes| build(&raft, &quota, &WriteLimits::new(BTreeMap::new(), full.clone()));
        prop_assert_eq!(tree(kept.full()), tree(&expected_full_scopes));
    }
}
