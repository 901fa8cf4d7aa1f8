//! Tests of collection drops that take several Raft entries.

use crate::pb::store;
use crate::state::engine::limits::ERASE_BATCH;
use crate::state::testing::*;
use crate::state::*;

/// Returns a world with a collection that has the given number of partitions. Ids start at 100.
fn world(partitions: usize) -> World {
    let mut world = World::default();
    world.run(extend(START_MS));
    let partitions = (0..partitions).map(|number| format!("p{number}")).collect();
    let limits = DdlLimits { max_partitions: 5000, ..DdlLimits::default() };
    let create = CreateCollection { partitions, limits, shards: 2, ..create_collection("", "wide") };
    assert!(matches!(world.run(create), Reply::CollectionCreated { .. }));
    world
}

#[test]
fn a_large_collection_is_hidden_at_once_and_deleted_in_steps() {
    let mut world = world(2 * ERASE_BATCH + 1);
    let before = world.rows().len();
    assert_eq!(world.run(drop_collection("", "wide")), Reply::CollectionDropped { collection_id: Some(100) });
    let deleted = before - world.rows().len();
    assert!(deleted <= 2 * ERASE_BATCH + 2, "{deleted} rows in one entry");

    let view = world.view();
    assert_eq!(view.collection(1, "wide").unwrap(), None);
    assert_eq!(view.collection_by_id(100).unwrap(), None);
    assert_eq!(view.partitions(100).unwrap(), []);
    assert_eq!(view.collections(1, None, 10).unwrap(), []);
    assert_eq!(view.collection_ids(1, None, 10).unwrap(), [0_i64; 0]);
    let row = view.collection_in_any_state(100).unwrap().unwrap();
    assert_eq!((row.state(), row.partitions as usize), (store::CollectionState::Dropping, ERASE_BATCH + 1));
    assert_eq!(view.partitions_of(&row).unwrap().len(), ERASE_BATCH + 1);
    assert_eq!(view.dropping(None, 10).unwrap(), [(1, 100)]);
    assert_eq!(view.dropping_in(1, None, 10).unwrap(), [100]);
    let totals = view.totals().unwrap();
    assert_eq!((totals.collections, totals.general_capacity, view.collection_count(1).unwrap()), (0, 0, 0));

    assert_eq!(world.run(erase_collection(100)), Reply::CollectionErased { more: true });
    assert_eq!(world.run(erase_collection(100)), Reply::CollectionErased { more: false });
    assert_eq!(world.view().collection_in_any_state(100).unwrap(), None);
    let left = [0x30, 0x31, 0x32, 0x35, 0x40, 0x41].map(|tag| world.count(tag));
    assert_eq!(left, [0; 6]);
    assert_eq!(world.run(erase_collection(100)), Reply::CollectionErased { more: false });
}

#[test]
fn the_name_can_be_used_again_before_the_drop_has_ended() {
    let mut world = world(ERASE_BATCH + 1);
    world.run(drop_collection("", "wide"));
    let again = Command::CreateCollection(create_collection("", "wide"));
    let Reply::CollectionCreated { collection_id, existed: false } = world.run(again) else { panic!("not created") };
    // The dropped collection keeps its channels until the end.
    let row = world.view().collection(1, "wide").unwrap().unwrap();
    assert_eq!(row.pchannels, ["by-dev-rootcoord-dml_10"]);
    assert_eq!(world.run(erase_collection(100)), Reply::CollectionErased { more: false });
    assert_eq!(world.view().collection(1, "wide").unwrap().unwrap().id, collection_id);
    assert_eq!(world.view().partitions(collection_id).unwrap().len(), 1);
    world.run(drop_collection("", "wide"));
    assert_eq!([0x30, 0x35, 0x40].map(|tag| world.count(tag)), [0; 3]);
}

#[test]
fn a_collection_that_is_not_being_dropped_is_not_erased() {
    let mut world = world(3);
    let before = world.data_rows();
    assert_eq!(world.run(erase_collection(100)), Reply::CollectionErased { more: false });
    assert_eq!(world.data_rows(), before);
}

#[test]
fn clients_cannot_reach_a_collection_that_is_being_dropped() {
    let mut world = world(ERASE_BATCH + 1);
    world.run(drop_collection("", "wide"));
    for command in [
        create_partition("wide", "q"),
        drop_partition("wide", "p1"),
        alter("wide", &[("k", "v")], &[]),
        Command::Collection(CollectionChange::Rename(rename_collection("wide", "narrow"))),
    ] {
        assert_eq!(world.run_rejected(command).code(), 100);
    }
    assert_eq!(world.run(drop_collection("", "wide")), Reply::CollectionDropped { collection_id: None });
}

#[test]
fn a_database_can_be_dropped_before_its_last_collection_is_deleted() {
    let mut world = World::default();
    world.run(create_database("shelf"));
    let partitions = (0..=ERASE_BATCH).map(|number| format!("p{number}")).collect();
    let create = CreateCollection { partitions, ..create_collection("shelf", "wide") };
    let Reply::CollectionCreated { collection_id, .. } = world.run(create) else { panic!("not created") };
    world.run(drop_collection("shelf", "wide"));
    assert!(matches!(world.run(drop_database("shelf")), Reply::DatabaseDropped { .. }));
    assert_eq!(world.run(erase_collection(collection_id)), Reply::CollectionErased { more: false });
    assert_eq!([0x30, 0x35, 0x40].map(|tag| world.count(tag)), [0; 3]);
}
