//! Tests that a database's users can lower its ceilings, and get around none of them.

use roost_machine::kv::Txn;

use crate::pb::store;
use crate::state::engine::tables::{GROUP_DATABASES, LOADS};
use crate::state::serving::load::memory;
use crate::state::serving::{ConfigureLoads, CreateResourceGroup, DropResourceGroup};
use crate::state::testing::*;
use crate::state::*;

const QUOTA_EXCEEDED: i32 = 9;
const NOT_PERMITTED: i32 = 1401;

fn set(database: &str, ceiling: Ceiling, amount: Option<u64>) -> SetCeilings {
    SetCeilings { database: database.into(), amounts: vec![(ceiling, amount)], resource_groups: None }
}

fn reserve(database: &str, groups: &[&str]) -> SetCeilings {
    SetCeilings { database: database.into(), amounts: Vec::new(), resource_groups: Some(names(groups)) }
}

fn names(groups: &[&str]) -> Vec<String> {
    groups.iter().map(|group| (*group).to_owned()).collect()
}

/// Has the databases `default` and `shop`, and the groups `vip` and `open`.
fn world() -> World {
    let mut world = World::default();
    world.run(create_database("shop"));
    for name in ["vip", "open"] {
        world.run(CreateResourceGroup { name: name.into(), config: GroupConfig::default() });
    }
    world
}

fn indexed(world: &mut World, database: &str, name: &str) -> i64 {
    let created = world.run(create_collection(database, name));
    let Reply::CollectionCreated { collection_id, .. } = created else { panic!("{created:?}") };
    world.run(index_command(collection_id, 101, "v"));
    collection_id
}

fn add_segment(world: &mut World, collection_id: i64, id: i64, memory_bytes: u64) {
    let collection = world.view().collection_by_id(collection_id).unwrap().unwrap();
    let (segment, files) = segments::flushed(id, &collection, 10);
    let mut txn = Txn::new(&world.tables);
    segments::write(&mut txn, &store::Segment { memory_bytes, ..segment }, &files);
    let rows = txn.into_rows();
    world.tables.commit(rows);
}

fn load(collection_id: i64, groups: &[&str]) -> LoadCollection {
    LoadCollection { replicas: names(groups), ..load_command(collection_id) }
}

fn groups(world: &World, id: i64) -> Vec<String> {
    let load = LOADS.get_or_default(&world.tables, &id).unwrap();
    load.replicas.into_iter().map(|replica| replica.resource_group).collect()
}

fn move_to_shop(name: &str) -> RenameCollection {
    RenameCollection { new_database: "shop".into(), ..rename_collection(name, name) }
}

#[test]
fn a_property_lowers_the_number_of_collections_but_never_raises_it() {
    let limits = DdlLimits { max_collections_per_database: 1, ..DdlLimits::default() };
    let create = |name: &str| CreateCollection { limits, ..create_collection("shop", name) };
    let raise = || alter_database("shop", &[("database.max.collections", "9")], &[]);
    let mut world = world();
    world.run(raise());
    world.run(create("a"));
    assert!(world.run_rejected(create("b")).reason().ends_with("[limit=1]"));
    world.run(set("shop", Ceiling::Collections, Some(3)));
    world.run(create("b"));
    world.run(alter_database("shop", &[("database.max.collections", "2")], &[]));
    assert!(world.run_rejected(create("c")).reason().ends_with("[limit=2]"));
    world.run(raise());
    world.run(create("c"));
    assert!(world.run_rejected(create("d")).reason().ends_with("[limit=3]"));

    let mut released = World { apply_version: 12, ..World::default() };
    released.run(create_database("shop"));
    released.run(raise());
    released.run(create("a"));
    assert!(matches!(released.run(create("b")), Reply::CollectionCreated { .. }));
}

#[test]
fn a_collection_moves_only_to_a_database_with_room_for_its_files() {
    let mut world = world();
    let id = indexed(&mut world, "", "c");
    let collection = world.view().collection_by_id(id).unwrap().unwrap();
    let (segment, files) = segments::flushed(9000, &collection, 10);
    let mut txn = Txn::new(&world.tables);
    segments::write(&mut txn, &store::Segment { disk_bytes: 100, ..segment }, &files);
    let rows = txn.into_rows();
    world.tables.commit(rows);
    world.run(set("shop", Ceiling::Disk, Some(99)));
    assert_eq!(world.run_rejected(move_to_shop("c")).code(), QUOTA_EXCEEDED);
    world.run(set("shop", Ceiling::Disk, Some(100)));
    assert!(matches!(world.run(move_to_shop("c")), Reply::CollectionAltered { .. }));
}

#[test]
fn no_other_database_gets_into_a_reserved_group() {
    let mut world = world();
    let id = indexed(&mut world, "", "c");
    world.run(load(id, &["vip", "open"]));
    world.run(reserve("shop", &["vip"]));
    assert_eq!(groups(&world, id), ["open", DEFAULT_GROUP], "the replica has left");

    let transfer =
        TransferReplicas { collection_id: id, source: "open".into(), target: "vip".into(), count: 1, ts: TS };
    let partitions = Vec::from_iter(world.view().partitions(id).unwrap().iter().map(|partition| partition.id));
    let replicas = names(&["vip", "open"]);
    let attempts: [Command; 5] = [
        load(id, &["vip"]).into(),
        LoadPartitions { collection_id: id, partitions, replicas, fields: vec![100, 101], ts: TS }.into(),
        transfer.into(),
        alter("c", &[("collection.resource_groups", "open, vip")], &[]),
        alter_database("default", &[("database.resource_groups", "vip")], &[]),
    ];
    for attempt in attempts {
        assert_eq!(world.run_rejected(attempt).code(), NOT_PERMITTED);
    }
    let properties = vec![("preload".into(), "true".into()), ("collection.resource_groups".into(), "vip".into())];
    world.run(CreateCollection { properties, ..create_collection("", "preloaded") });
    let preloaded = world.view().collection(DEFAULT_DATABASE_ID, "preloaded").unwrap().unwrap().id;
    world.run(index_command(preloaded, 101, "v"));
    assert_eq!(groups(&world, preloaded), [DEFAULT_GROUP]);

    assert!(world.run_rejected(DropResourceGroup { name: "vip".into() }).reason().contains("database shop"));
    world.run(drop_database("shop"));
    assert_eq!(world.count(GROUP_DATABASES.tag()), 0);
    world.run(load(id, &["vip"]));
    assert_eq!(groups(&world, id), ["vip"]);
    world.run(create_database("shop"));
    assert_eq!(world.view().database("shop").unwrap().unwrap().ceilings, None);
}

#[test]
fn a_database_stays_in_its_own_groups() {
    let mut world = world();
    let id = indexed(&mut world, "shop", "c");
    world.run(load(id, &["vip", DEFAULT_GROUP]));
    assert_eq!(world.run_rejected(reserve("shop", &["missing"])).code(), 300);
    assert_eq!(world.run_rejected(reserve("shop", &["vip", "vip"])).code(), 1100);
    world.run(reserve("shop", &["vip", "open"]));
    assert_eq!(groups(&world, id), ["vip", "open"]);
    world.run(reserve("shop", &["vip"]));
    assert_eq!(world.run_rejected(load(id, &["open"])).code(), NOT_PERMITTED);

    let of_cluster = LoadSettings { replicas: 1, groups: names(&["open"]) };
    world.run(ConfigureLoads { collections: vec![id], settings: Some(of_cluster) });
    assert_eq!(groups(&world, id), ["vip"]);
    let moved = indexed(&mut world, "", "moved");
    world.run(load(moved, &["open"]));
    world.run(move_to_shop("moved"));
    assert_eq!(groups(&world, moved), ["vip"]);
    assert_eq!(check::run(&world.tables, &|| false).unwrap().findings, []);
}

#[test]
fn nothing_is_loaded_beyond_the_memory_ceiling() {
    let mut world = world();
    let [first, second] = ["a", "b"].map(|name| indexed(&mut world, "", name));
    add_segment(&mut world, first, 1, 400);
    add_segment(&mut world, second, 2, 300);
    let used = |world: &World| memory::database_bytes(&world.tables, DEFAULT_DATABASE_ID).unwrap();
    world.run(set("", Ceiling::Memory, Some(1000)));
    world.run(load(first, &["open", "open"]));
    assert_eq!(world.run_rejected(load(second, &["open"])).code(), QUOTA_EXCEEDED);
    assert_eq!(world.run_rejected(alter("a", &[("collection.replica.number", "3")], &[])).code(), QUOTA_EXCEEDED);
    world.run(load(first, &["open"]));
    world.run(load(second, &["open"]));
    assert_eq!(used(&world), 700);

    world.run(alter_database("default", &[("database.replica.number", "2")], &[]));
    world.run(ConfigureLoads { collections: vec![first, second], settings: None });
    assert_eq!(used(&world), 1000, "only the second has room for another replica");

    world.run(set("shop", Ceiling::Memory, Some(399)));
    assert_eq!(world.run_rejected(move_to_shop("a")).code(), QUOTA_EXCEEDED);
    world.run(set("", Ceiling::Memory, Some(1)));
    world.run(load(second, &["open"]));
    assert_eq!(used(&world), 700, "a database above its ceiling can shrink");
    world.run(set("", Ceiling::Memory, None));
    assert_eq!(world.view().database("").unwrap().unwrap().ceilings, None);
}
