//! Tests of how the planner updates copies whose vector index has been replaced.

use super::super::action::Action;
use super::super::node_data::{LoadedIndex, LoadedParts};
use super::super::replacements::{IndexSwitch, VectorSuccession};
use super::super::target::{QueryTarget, TargetSegment};
use super::maintenance::{loaded, parts};
use super::model::{SimEvent, World};

const REOPEN: [&str; 1] = ["load indexes of segment 101 on node 2"];

/// Index 8 has replaced index 7, and is FLAT. A scalar index has a greater id.
fn without_files(target: &mut QueryTarget) {
    target.indexes = vec![8, 20];
    target.replacements.successions = vec![VectorSuccession { field: 101, ids: 7..=8, served: 8 }];
}

fn with_files(target: &mut QueryTarget) {
    without_files(target);
    for (_, sealed) in &mut target.channels.get_mut("0").unwrap().sealed {
        sealed.indexes.push(8);
    }
}

fn unbuilt(target: &mut QueryTarget) {
    without_files(target);
    target.channels.get_mut("0").unwrap().sealed.get_mut(&101).unwrap().unbuilt.push(8);
}

fn outdated(can_reopen: bool, patch_target: fn(&mut QueryTarget)) -> World {
    let mut world = loaded();
    world.nodes.get_mut(&2).unwrap().view.can_reopen = can_reopen;
    parts(&mut world).indexes.push(LoadedIndex { id: 7, field: 101, has_files: true });
    world.patch_target = patch_target;
    world
}

fn plan(world: &mut World) -> Vec<String> {
    world.step(|_| false);
    world.last_plan.actions.iter().chain(&world.last_plan.maintenance).map(Action::to_string).collect()
}

#[test]
fn a_worker_of_3_0_reopens_the_segment() {
    assert_eq!(plan(&mut outdated(true, with_files)), REOPEN);
}

#[test]
fn a_copy_keeps_the_old_index_until_the_new_one_is_built() {
    assert_eq!(plan(&mut outdated(true, unbuilt)), [""; 0]);
}

#[test]
fn a_segment_that_cannot_be_reopened_is_loaded_elsewhere_before_its_release() {
    for mut world in [outdated(false, with_files), outdated(true, without_files)] {
        assert_eq!(plan(&mut world), [""; 0]);
        assert!(world.last_plan.stuck_replacement.as_ref().unwrap().contains("no other query node"));
        world.apply(SimEvent::AddWorker);
        assert_eq!(world.step(|_| true), ["load 101 on 3 by 1"]);
        assert_eq!(world.step(|_| true), ["release 101 on 2"]);
        assert_eq!(world.last_plan.stuck_replacement, None);
    }
}

#[test]
fn the_number_of_rounds_does_not_grow_with_the_segments() {
    for (segments, updates) in [(10, 2), (200, 4)] {
        let mut world = World::new(1, 1, 1);
        for _ in 0..segments {
            world.apply(SimEvent::Insert);
            world.apply(SimEvent::Flush);
        }
        world.settle();
        let worker = world.nodes.get_mut(&2).unwrap();
        worker.view.can_reopen = true;
        for copy in worker.dist.sealed.values_mut() {
            copy.parts.indexes.push(LoadedIndex { id: 7, field: 101, has_files: true });
        }
        world.patch_target = with_files;
        assert_eq!(plan(&mut world).len(), updates);
    }
}

#[test]
fn a_copy_that_has_only_dropped_the_old_index_has_not_switched() {
    let is_done = |loaded: &[i64], with_files: &[i64]| {
        let indexes = loaded.iter().map(|id| LoadedIndex { id: *id, field: 102, has_files: true }).collect();
        let sealed = TargetSegment { indexes: with_files.into(), ..TargetSegment::default() };
        IndexSwitch { old: 7, new: 8 }.is_done(&LoadedParts { indexes, ..LoadedParts::default() }, Some(&sealed))
    };
    assert!(!is_done(&[7], &[8]) && !is_done(&[], &[8]) && !is_done(&[7], &[]));
    assert!(is_done(&[8], &[8]) && is_done(&[], &[]));
}
