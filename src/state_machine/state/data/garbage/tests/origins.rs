//! Tests which ids a cluster considers its own.

use super::*;

#[test]
fn a_cluster_owns_the_ids_that_it_has_assigned_since_its_creation_or_restore() {
    let mut world = World::default();
    world.begin_run_at(TODAY_MS);
    let now_ms = TODAY_MS + HOUR_MS;
    let Reply::IdsAllocated { first, .. } = world.run_at(now_ms, None, alloc(10)) else { panic!("no ids") };
    let origins = |world: &World, ids: [i64; 4]| ids.map(|id| world.garbage().ownership().unwrap().origin(id, now_ms));
    let ids = [first - 1, first, first + 9, first + 10];
    assert_eq!(origins(&world, ids), [FileOrigin::Foreign, FileOrigin::Own, FileOrigin::Own, FileOrigin::Foreign]);

    world.write(|txn| hold_after_restore(txn, HOLD_RESTORED).unwrap());
    let Reply::IdsAllocated { first: later, .. } = world.run(alloc(1)) else { panic!("no ids") };
    let ids = [first, first + 9, later - 1, later];
    assert_eq!(origins(&world, ids), [FileOrigin::Foreign, FileOrigin::Foreign, FileOrigin::Foreign, FileOrigin::Own]);
}

#[test]
fn an_upgraded_cluster_owns_the_ids_since_its_creation() {
    let mut world = World { apply_version: 9, ..World::default() };
    let Reply::IdsAllocated { first, .. } = world.run_at(TODAY_MS, None, alloc(10)) else { panic!("no ids") };
    assert_eq!(OWNERSHIP.get(&world.tables, &()).unwrap(), None, "older binaries must get the same state");
    let ownership = world.garbage().ownership().unwrap();
    assert_eq!([first - 1, first].map(|id| ownership.origin(id, TODAY_MS)), [FileOrigin::Foreign, FileOrigin::Own]);
}
