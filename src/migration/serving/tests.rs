//! Tests of loads, replicas and resource groups in both directions.

use prost::Message;
use roost_state_machine::pb::query::{self, CollectionLoadInfo, LoadStatus, PartitionLoadInfo};
use roost_state_machine::pb::{milvus, store};
use roost_state_machine::state::DEFAULT_GROUP;
use roost_state_machine::state::testing::World;

use super::{GROUPS, LOADED_PARTITIONS, LOADS, OLD_REPLICAS, REPLICAS};
use crate::testing::{KeyMap, message, paths, put, recorded, remove, run_export, run_import};

/// Returns the recorded keys, and the collection with several loaded partitions.
fn partitioned() -> (KeyMap, i64) {
    let keys = recorded();
    let mut ids = paths(&keys, LOADS).into_iter().map(|path| path[LOADS.len()..].parse().unwrap());
    let id = ids.find(|id| paths(&keys, &format!("{LOADED_PARTITIONS}{id}/")).len() > 1).unwrap();
    (keys, id)
}

fn change(keys: &mut KeyMap, id: i64, change: impl FnOnce(&mut CollectionLoadInfo)) {
    let path = format!("{LOADS}{id}");
    let mut info = message(keys, &path);
    change(&mut info);
    put(keys, &path, info.encode_to_vec());
}

fn load(world: &World, id: i64) -> store::Load {
    world.view().load(id).unwrap().unwrap()
}

#[test]
fn loads_replicas_and_groups_come_back_without_their_nodes() {
    let keys = recorded();
    let (back, _) = run_export(&run_import(&keys).0);
    for prefix in [LOADS, LOADED_PARTITIONS, REPLICAS, GROUPS] {
        assert_eq!(paths(&back, prefix), paths(&keys, prefix));
    }
    for path in paths(&keys, LOADS) {
        let mut old: CollectionLoadInfo = message(&keys, &path);
        old.load_fields.sort_unstable();
        assert_eq!(message::<CollectionLoadInfo>(&back, &path), old);
    }
    for path in paths(&keys, LOADED_PARTITIONS) {
        assert_eq!(message::<PartitionLoadInfo>(&back, &path), message(&keys, &path));
    }
    for path in paths(&keys, REPLICAS) {
        let query::Replica { id, collection_id, resource_group, .. } = message(&keys, &path);
        let expected = query::Replica { id, collection_id, resource_group, ..Default::default() };
        assert_eq!(message::<query::Replica>(&back, &path), expected);
    }
    for path in paths(&keys, GROUPS) {
        let expected = query::ResourceGroup { nodes: Vec::new(), ..message(&keys, &path) };
        assert_eq!(message::<query::ResourceGroup>(&back, &path), expected);
    }
}

#[test]
fn only_an_incomplete_load_can_be_cancelled() {
    let (mut keys, id) = partitioned();
    assert_ne!(run_import(&keys).0.view().serving(id).unwrap().target_version, 0);
    change(&mut keys, id, |info| info.set_status(LoadStatus::Loading));
    let (world, report) = run_import(&keys);
    assert_eq!(world.view().serving(id).unwrap().target_version, 0);
    assert!(report.unfinished.lines.iter().any(|line| line.ends_with(&format!("({id}) begins again"))));
    let back: CollectionLoadInfo = message(&run_export(&world).0, &format!("{LOADS}{id}"));
    assert_eq!(back.status(), LoadStatus::Loading);
}

#[test]
fn a_released_partition_stays_released() {
    for kind in [query::LoadType::LoadCollection, query::LoadType::LoadPartition] {
        let (mut keys, id) = partitioned();
        change(&mut keys, id, |info| info.set_load_type(kind));
        let path = paths(&keys, &format!("{LOADED_PARTITIONS}{id}/")).remove(0);
        let released = message::<PartitionLoadInfo>(&keys, &path).partition_id;
        remove(&mut keys, &path);
        let (world, _) = run_import(&keys);
        assert!(!load(&world, id).includes(released));
        assert_eq!(paths(&run_export(&world).0, LOADED_PARTITIONS), paths(&keys, LOADED_PARTITIONS));
    }
}

#[test]
fn loads_that_milvus_would_release_are_skipped() {
    let (mut keys, id) = partitioned();
    change(&mut keys, id, |info| info.replica_number = 0);
    put(&mut keys, &format!("{LOADS}7"), CollectionLoadInfo { collection_id: 7, ..Default::default() }.encode_to_vec());
    let (world, report) = run_import(&keys);
    assert_eq!(world.view().load(id).unwrap(), None);
    assert_eq!(report.left["loads without partitions or replicas"], 1);
    assert_eq!(report.left["loads of dropped collections"], 1);
    assert_eq!(report.left["replicas of collections that are not loaded"], 1);
}

#[test]
fn keys_of_earlier_versions_are_read_as_milvus_reads_them() {
    let (mut keys, id) = partitioned();
    let fields = load(&run_import(&keys).0, id).fields;
    change(&mut keys, id, |info| info.load_fields.clear());
    remove(&mut keys, &format!("{REPLICAS}{id}/"));
    let replica = milvus::ReplicaInfo { replica_id: 9, collection_id: id, ..Default::default() };
    put(&mut keys, &format!("{OLD_REPLICAS}9"), replica.encode_to_vec());
    let group = query::ResourceGroup { name: "old".to_owned(), capacity: 3, ..Default::default() };
    put(&mut keys, &format!("{GROUPS}old"), group.encode_to_vec());
    let (world, _) = run_import(&keys);
    let row = load(&world, id);
    assert!(fields.iter().all(|field| row.fields.contains(field)));
    assert_eq!(row.replicas, [store::Replica { id: 9, resource_group: DEFAULT_GROUP.to_owned() }]);
    let group = world.view().resource_groups().unwrap().remove("old").unwrap();
    assert_eq!((group.requests, group.limits), (3, 3));
}

#[test]
fn a_load_without_replicas_gets_new_ones() {
    let (mut keys, id) = partitioned();
    change(&mut keys, id, |info| info.replica_number = 2);
    remove(&mut keys, &format!("{REPLICAS}{id}/"));
    let (world, report) = run_import(&keys);
    let replicas = load(&world, id).replicas;
    assert!(0 < replicas[0].id && replicas[0].id < replicas[1].id, "{replicas:?}");
    assert!(report.changed.lines.iter().any(|line| line.contains("has lost its replicas")));
}
