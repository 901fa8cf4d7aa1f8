//! Tests of the properties that control loads.

use crate::state::engine::tables;
use crate::state::serving::load::LoadNumberedCollection;
use crate::state::serving::{ConfigureLoads, SetBalance, SetClusterReplicas};
use crate::state::testing::*;
use crate::state::*;

/// Creates a collection with `preload`, and then its index.
fn preloaded(world: &mut World, name: &str) -> i64 {
    let properties = vec![("preload".into(), "true".into())];
    let created = world.run(Command::CreateCollection(CreateCollection { properties, ..create_collection("", name) }));
    let Reply::CollectionCreated { collection_id, .. } = created else { panic!("{created:?}") };
    assert_eq!(replicas(world, collection_id), 0);
    world.run(Command::Index(IndexCommand::Create(index_command(collection_id, 101, "v"))));
    collection_id
}

fn replicas(world: &World, id: i64) -> usize {
    tables::LOADS.get_or_default(&world.tables, &id).unwrap().replicas.len()
}

#[test]
fn a_collection_loads_with_its_index_and_follows_its_properties() {
    for (apply_version, expected) in [(8, (0, 0)), (9, (2, 3))] {
        let mut world = World { apply_version, ..World::default() };
        world.run(alter_database("default", &[("database.replica.number", "2")], &[]));
        let id = preloaded(&mut world, "c");
        let first = replicas(&world, id);
        world.run(alter("c", &[("collection.replica.number", "3")], &[]));
        assert_eq!((first, replicas(&world, id)), expected);
    }
}

#[test]
fn one_command_configures_several_loads_or_none() {
    let mut world = World::default();
    let ids = ["a", "b"].map(|name| preloaded(&mut world, name));
    let configure = |group: &str| {
        let settings = Some(LoadSettings { replicas: 2, groups: vec![group.into()] });
        Command::Serving(ServingCommand::ConfigureLoads(ConfigureLoads { collections: ids.into(), settings }))
    };
    assert_eq!(world.run_rejected(configure("missing")).code(), 300);
    assert_eq!(ids.map(|id| replicas(&world, id)), [1, 1]);
    world.run(configure(DEFAULT_GROUP));
    assert_eq!(ids.map(|id| replicas(&world, id)), [2, 2]);
}

#[test]
fn a_preloaded_collection_gets_the_replicas_of_the_cluster() {
    let mut world = World::default();
    let cluster = ClusterReplicas { settings: LoadSettings { replicas: 2, groups: Vec::new() }, forced: false };
    world.run(SetClusterReplicas { config: cluster });
    world.run(SetBalance { policy: None, suspended: Some(true) });
    let id = preloaded(&mut world, "c");
    assert_eq!(replicas(&world, id), 2);
}

#[test]
fn a_load_remembers_whether_its_last_request_named_the_number() {
    let mut world = World::default();
    let id = preloaded(&mut world, "c");
    let mut is_numbered_after = |command| {
        world.run(Command::Load(command));
        world.view().load(id).unwrap().unwrap().numbered
    };
    assert!(is_numbered_after(LoadCommand::NumberedCollection(LoadNumberedCollection { load: load_command(id) })));
    assert!(!is_numbered_after(LoadCommand::Collection(load_command(id))));
}
