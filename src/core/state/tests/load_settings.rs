//! Tests of the properties that control loads.

use crate::state::testing::*;
use crate::state::*;

/// Creates a collection with `preload`, and then its index.
fn preloaded(world: &mut World, name: &str) -> i64 {
    let properties = vec![("preload".into(), "true".into())];
    let created = world.run(Command::CreateCollection(CreateCollection { properties, ..create_collection("", name) }));
    let Reply::CollectionCreated { collection_id, .. } = created else { panic!("{created:?}") };
    assert_eq!(replicas(world, collection_id), 0);
    world.run(Command::Index(IndexCommand::Create(index_of(collection_id, 101, "v"))));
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
        Command::Serving(ServingCommand::ConfigureLoads { collections: ids.into(), settings })
    };
    assert_eq!(world.rejected(configure("missing")).code(), 300);
    assert_eq!(ids.map(|id| replicas(&world, id)), [1, 1]);
    world.run(configure(DEFAULT_GROUP));
    assert_eq!(ids.map(|id| replicas(&world, id)), [2, 2]);
}
