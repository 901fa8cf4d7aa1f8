//! Tests of how the planner handles data left over from a previous load.

use super::super::node_data::LoadedIndex;
use super::maintenance::{loaded, parts};
use super::model::{SimEvent, World};

fn step_text(world: &mut World) -> String {
    world.step(|_| true).join(", ")
}

#[test]
fn a_copy_with_a_dropped_vector_index_is_loaded_again() {
    let mut world = loaded();
    world.patch_target = |target| target.indexes = vec![8];
    parts(&mut world).indexes.push(LoadedIndex { id: 9, field: 101, has_files: true });
    assert_eq!(step_text(&mut world), "", "this index is newer than the target");
    assert_eq!(world.last_plan.maintenance, []);
    parts(&mut world).indexes[0].id = 7;
    assert_eq!(step_text(&mut world), "release 101 on 2");
    assert_eq!(world.last_plan.maintenance, []);
    world.settle();
    assert!(parts(&mut world).indexes.is_empty());
    assert_eq!(world.count(0), Some(world.rows));
}

#[test]
fn old_versions_take_away_only_what_proxies_do_not_use() {
    let mut world = loaded();
    world.patch_target = |target| target.load_started = 1000;
    assert_eq!(step_text(&mut world), "");
    assert!(world.is_settled());

    // Nodes 3 and 4 were unresponsive while a previous load was released.
    world.apply(SimEvent::AddStreamer);
    world.apply(SimEvent::AddWorker);
    for (from, to) in [(1, 3), (2, 4)] {
        world.copy_data(from, to);
    }
    world.nodes.get_mut(&3).unwrap().dist.shards.get_mut("0").unwrap().routes.insert(101, 4);
    world.nodes.get_mut(&2).unwrap().view.leaving = true;
    assert_eq!(step_text(&mut world), "unwatch 0 on 3, release 101 on 4");
    assert_eq!(step_text(&mut world), "load 101 on 4 by 1");
}
