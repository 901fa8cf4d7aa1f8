//! Tests of how the planner maintains the indexes and statistics of loaded data.

use super::super::action::{Action, MissingPart};
use super::super::node_data::{LoadedIndex, LoadedParts};
use super::super::target::QueryTarget;
use super::super::tracker::ActionTracker;
use super::model::{SimEvent, World};

/// Returns delegator 1 with segment 101 on worker 2.
pub fn loaded() -> World {
    let mut world = World::new(1, 1, 1);
    world.apply(SimEvent::Insert);
    world.apply(SimEvent::Flush);
    world.settle();
    world
}

pub fn parts(world: &mut World) -> &mut LoadedParts {
    &mut world.nodes.get_mut(&2).unwrap().dist.sealed.get_mut(&101).unwrap().parts
}

fn maintenance(world: &mut World) -> Vec<String> {
    world.step(|_| true);
    assert!(world.is_settled(), "nothing waits for upkeep");
    world.last_plan.maintenance.iter().map(Action::to_string).collect()
}

fn with_index_and_statistics(target: &mut QueryTarget) {
    target.indexes = vec![8];
    let sealed = target.channels.get_mut("0").unwrap().sealed.get_mut(&101).unwrap();
    sealed.indexes.push(8);
    sealed.statistics.push(103);
}

#[test]
fn a_dropped_index_leaves_before_its_successor_is_loaded() {
    let mut world = loaded();
    world.patch_target = with_index_and_statistics;
    parts(&mut world).indexes.push(LoadedIndex { id: 7, field: 102, has_files: true });
    let statistics = "load JSON statistics of segment 101 on node 2";
    assert_eq!(maintenance(&mut world), ["drop indexes of segment 101 on node 2", statistics]);
    parts(&mut world).indexes.clear();
    assert_eq!(maintenance(&mut world), ["load indexes of segment 101 on node 2", statistics]);
    parts(&mut world).indexes.push(LoadedIndex { id: 8, field: 102, has_files: true });
    assert_eq!(maintenance(&mut world), [statistics]);
    parts(&mut world).statistics.push(103);
    assert_eq!(maintenance(&mut world), [""; 0]);
}

#[test]
fn a_delegator_gets_the_partition_statistics_that_it_lacks() {
    let mut world = loaded();
    world.patch_target =
        |target| target.channels.get_mut("0").unwrap().info.partition_stats_versions = [(1, 9), (2, 5)].into();
    let mut report = |versions: &[(i64, i64)]| {
        let shard = world.nodes.get_mut(&1).unwrap().dist.shards.get_mut("0").unwrap();
        shard.partition_statistics = versions.iter().copied().collect();
        maintenance(&mut world);
        world.last_plan.maintenance.clone()
    };
    let action = |versions| [Action::PartitionStatistics { channel: "0".into(), node: 1, replica: 0, versions }];
    assert_eq!(report(&[]), action(vec![(1, 9), (2, 5)]));
    assert_eq!(report(&[(1, 8), (2, 5)]), action(vec![(1, 9)]));
    assert_eq!(report(&[(1, 9), (2, 6)]), []);
}

#[test]
fn ineffective_maintenance_backs_off() {
    let mut tracker = ActionTracker::default();
    let missing = |field| MissingPart::Statistics([field].into_iter().collect());
    let action =
        |missing| Action::LoadPart { segment: 1, channel: "v".into(), worker: 2, delegator: 1, replica: 0, missing };
    let ignored = action(missing(103));
    for _ in 0..8 {
        tracker.add(7, &ignored);
        tracker.pop_ready().unwrap();
        tracker.record_result(7, &ignored, Ok(()));
        tracker.cancel(&(7, ignored.key()));
    }
    assert!(tracker.cooldown_end(7, &ignored).unwrap().duration_since(std::time::Instant::now()).as_secs() > 64);
    assert_eq!(tracker.cooldown_end(7, &action(missing(104))), None, "other statistics are loaded at once");
    tracker.clear_cooldowns(7);
    assert_eq!(tracker.cooldown_end(7, &ignored), None);
}

#[test]
fn maintenance_blocks_only_the_release_of_its_segment() {
    let target = loaded().target();
    let drop = |segment| Action::DropIndexes { segment, worker: 2, delegator: 1, indexes: Vec::new() };
    let mut tracker = ActionTracker::default();
    tracker.add(7, &drop(101));
    assert!(!tracker.has_blocking(7, &target));
    tracker.pop_ready().unwrap();
    tracker.record_result(7, &drop(101), Err("no memory".into()));
    assert!(!tracker.is_retrying(7));
    tracker.add(7, &drop(99));
    assert!(tracker.has_blocking(7, &target));
    tracker.add(8, &Action::Unwatch { channel: "0".into(), node: 1 });
    assert!(tracker.has_blocking(8, &target));
}
