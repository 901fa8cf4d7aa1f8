//! Tests of ids, the timestamp bound and the replicated clock.

use crate::state::engine::limits::{MAX_IDS, MAX_TSO_BOUND_MS, MAX_TSO_STEP_MS};
use crate::state::testing::*;
use crate::state::*;

#[test]
fn ids_grow_and_never_repeat() {
    let mut world = World::default();
    assert_eq!(world.run(alloc(1)), Reply::IdsAllocated { first: 100, count: 1 });
    assert_eq!(world.run(alloc(200_000)), Reply::IdsAllocated { first: 101, count: 200_000 });
    assert_eq!(world.run(create_database("a")), Reply::DatabaseCreated { database_id: 200_101 });
    assert_eq!(world.run(alloc(MAX_IDS)), Reply::IdsAllocated { first: 200_102, count: MAX_IDS });
    for bad in [0, MAX_IDS + 1, u32::MAX] {
        assert_eq!(world.run_rejected(alloc(bad)).code(), 1100);
    }
    assert_eq!(world.view().next_id().unwrap(), 200_102 + i64::from(MAX_IDS));
}

#[test]
fn ids_of_a_new_cluster_begin_at_its_time() {
    let first = |apply_version, at_ms| {
        let mut world = World { apply_version, ..World::default() };
        let first = |reply| match reply {
            Reply::IdsAllocated { first, .. } => first,
            other => panic!("{other:?}"),
        };
        let one = first(world.run_at(at_ms, None, alloc(5)));
        assert_eq!(first(world.run_at(at_ms + 1, None, alloc(5))), one + 5, "the counter goes on");
        one
    };
    assert_eq!(first(9, TS_MS), TS.cast_signed());
    assert_eq!((first(8, TS_MS), first(9, START_MS)), (100, 100));
    assert_eq!(first(9, u64::MAX - 1), 100, "an id beyond the range is not taken from the clock");
}

#[test]
fn a_cluster_with_small_ids_continues_at_its_time() {
    let mut world = World { apply_version: 8, ..World::default() };
    let time = |world: &mut World| world.run_at(TS_MS, None, alloc(3));
    assert_eq!(time(&mut world), Reply::IdsAllocated { first: 100, count: 3 });
    world.apply_version = 9;
    assert_eq!(time(&mut world), Reply::IdsAllocated { first: TS.cast_signed(), count: 3 });
    assert_eq!(time(&mut world), Reply::IdsAllocated { first: TS.cast_signed() + 3, count: 3 });
}

#[test]
fn the_bound_only_rises() {
    let mut world = World::default();
    assert_eq!(world.view().tso_bound_ms().unwrap(), 0);
    let (reply, events) = world.apply(&entry(START_MS, None, extend(START_MS + 3000)));
    assert_eq!(Reply::decode(&reply).unwrap(), Reply::TsoExtended { bound_ms: START_MS + 3000 });
    assert_eq!(events, [Event::TsoExtended { bound_ms: START_MS + 3000 }]);
    let (reply, events) = world.apply(&entry(START_MS, None, extend(START_MS)));
    assert_eq!(Reply::decode(&reply).unwrap(), Reply::TsoExtended { bound_ms: START_MS + 3000 });
    assert_eq!(events, []);
    assert_eq!(world.view().tso_bound_ms().unwrap(), START_MS + 3000);
}

#[test]
fn a_runaway_bound_is_rejected() {
    let mut world = World::default();
    assert_eq!(world.run_rejected(extend(START_MS + MAX_TSO_STEP_MS + 1)).code(), 1100);
    assert_eq!(world.run_rejected(extend(MAX_TSO_BOUND_MS)).code(), 1100);
    assert_eq!(world.view().tso_bound_ms().unwrap(), 0);
    world.run(extend(START_MS + MAX_TSO_STEP_MS));
    // A bound ahead of the clock can still advance by one window.
    world.run(extend(START_MS + MAX_TSO_STEP_MS + 3000));

    let vouched = |bound_ms| Command::ExtendTso(ExtendTso { bound_ms, operator_override: true });
    assert_eq!(world.run(vouched(START_MS * 2)), Reply::TsoExtended { bound_ms: START_MS * 2 });
    assert_eq!(world.run_rejected(vouched(MAX_TSO_BOUND_MS)).code(), 1100);
    assert_eq!(world.run_rejected(vouched(u64::MAX)).code(), 1100);
}

#[test]
fn the_clock_never_goes_back() {
    let mut world = World::default();
    for (at_ms, expected) in [(50, 50), (40, 50), (0, 50), (u64::MAX, u64::MAX), (1, u64::MAX)] {
        world.run_at(at_ms, Some(request(world.index)), alloc(1));
        assert_eq!(world.view().clock_ms().unwrap(), expected);
    }
}
