//! Tests of the event journal.

use crate::state::cluster::journal::{self, DATABASE, MAX_EVENTS};
use crate::state::testing::*;

#[test]
fn a_change_writes_one_event_and_a_rejection_or_a_repetition_none() {
    let mut world = World::default();
    for _ in 0..2 {
        world.run_at(START_MS, Some(request(1)), create_database("a"));
    }
    world.run_rejected(create_database("a"));
    world.run(drop_database("a"));
    let mut events = journal::page(&world.tables, 0, 100).unwrap();
    events.retain(|event| event.kind == DATABASE && event.subject == "a");
    let [created, dropped] = &events[..] else { panic!("{events:?}") };
    assert_eq!((&*created.action, &*dropped.action, dropped.id), ("created", "dropped", created.id + 1));
    assert_eq!((&*created.user, &*created.source, created.time_ms), ("root", "127.0.0.1:40000", START_MS));
}

#[test]
fn older_apply_versions_write_no_events() {
    let mut world = World { apply_version: 8, ..World::default() };
    world.run(create_database("a"));
    assert_eq!(journal::head(&world.tables).unwrap(), Default::default());
}

#[test]
fn only_the_latest_events_are_kept() {
    let mut world = World::default();
    world.run(create_database("a"));
    for value in 0..MAX_EVENTS {
        world.run(alter_database("a", &[("k", &value.to_string())], &[]));
    }
    let head = journal::head(&world.tables).unwrap();
    let oldest = journal::page(&world.tables, 0, 1).unwrap();
    assert_eq!((head.last - head.deleted, oldest[0].id, &*oldest[0].action), (MAX_EVENTS, head.deleted + 1, "altered"));
}
