//! Tests of creating and dropping partitions.

use prost::Message;

use crate::pb::schema::FieldSchema;
use crate::state::testing::*;
use crate::state::*;

fn world() -> World {
    let mut world = World::default();
    world.run(create_collection("", "books"));
    world
}

#[test]
fn create_and_drop_are_idempotent_and_counted() {
    let mut world = world();
    let (reply, events) = world.apply(&entry(START_MS, None, create_partition("books", "p")));
    assert_eq!(Reply::decode(&reply).unwrap(), Reply::PartitionCreated { partition_id: 102, existed: false });
    assert_eq!(events, [Event::PartitionCreated { collection_id: 100, partition_id: 102, name: "p".into() }]);
    let again = world.run(create_partition("books", "p"));
    assert_eq!(again, Reply::PartitionCreated { partition_id: 102, existed: true });
    assert_eq!(world.view().partition(100, "p").unwrap().unwrap().created_ts, TS);
    assert_eq!(world.view().collection_by_id(100).unwrap().unwrap().partitions, 2);
    assert_eq!(world.view().totals().unwrap().general_capacity, 2);

    let dropped = world.run(drop_partition("books", "p"));
    assert_eq!(dropped, Reply::PartitionDropped { partition_id: Some(102) });
    assert_eq!(world.run(drop_partition("books", "p")), Reply::PartitionDropped { partition_id: None });
    assert_eq!(world.view().partitions(100).unwrap().len(), 1);
    assert_eq!(world.view().totals().unwrap().general_capacity, 1);
}

#[test]
fn invalid_commands_are_rejected() {
    let mut world = world();
    let before = world.rows();
    assert_eq!(world.run_rejected(create_partition("missing", "p")).code(), 100);
    assert_eq!(world.run_rejected(drop_partition("missing", "p")).code(), 100);
    let error = world.run_rejected(drop_partition("books", "_default"));
    assert_eq!(error.reason(), "default partition cannot be deleted: invalid parameter");
    for bad in ["", " ", "p q", "-p", "p.q", &"p".repeat(256)] {
        let error = world.run_rejected(create_partition("books", bad));
        assert!(error.reason().starts_with("Invalid partition name: "), "{bad}");
    }
    let limited = |limits| {
        let database = "default".into();
        let collection = "books".into();
        let name = "p".into();
        Command::CreatePartition(CreatePartition { database, collection, name, ts: TS, limits })
    };
    let few = DdlLimits { max_partitions: 1, ..DdlLimits::default() };
    let text = "partition number (1) exceeds max configuration (1), collection: books: invalid parameter";
    assert_eq!(world.run_rejected(limited(few)).reason(), text);
    let small = DdlLimits { max_general_capacity: 1, ..DdlLimits::default() };
    assert_eq!(world.run_rejected(limited(small)).code(), 250);
    assert_eq!(world.rows(), before);
}

#[test]
fn users_cannot_manage_the_partitions_of_a_partition_key() {
    let mut world = World::default();
    let mut declared = schema("books");
    declared.fields[0] = FieldSchema { is_partition_key: true, ..declared.fields[0].clone() };
    let command = CreateCollection { schema: declared.encode_to_vec(), ..create_collection("", "books") };
    world.run(command);
    let error = world.run_rejected(create_partition("books", "p"));
    assert_eq!(error.reason(), "disable create partition if partition key mode is used: invalid parameter");
    let error = world.run_rejected(drop_partition("books", "p"));
    assert_eq!(error.reason(), "disable drop partition if partition key mode is used: invalid parameter");
}

#[test]
fn partitions_are_deleted_with_their_collection() {
    let mut world = world();
    world.run(create_collection("", "kept"));
    world.run(create_partition("books", "p"));
    world.run(drop_collection("", "books"));
    assert_eq!((world.count(0x40), world.count(0x41)), (1, 1));
    assert_eq!(world.view().partitions(100).unwrap(), []);
}

#[test]
fn blanks_around_a_name_and_empty_keys_need_apply_version_9() {
    for command in [create_partition("books", " p "), alter("books", &[("", "x")], &[])] {
        let mut world = world();
        world.apply_version = 8;
        assert_eq!(world.run_rejected(command.clone()).code(), 1100);
        world.apply_version = 9;
        world.run(command).into_result().unwrap();
    }
}
