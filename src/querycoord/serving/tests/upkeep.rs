//! The plans for indexes and statistics of loaded data.

use super::super::node_data::{LoadedIndex, Parts};
use super::super::order::{Lack, Order};
use super::super::runs::Runs;
use super::super::target::Target;
use super::model::{Deed, World};

/// Returns delegator 1 with segment 101 on worker 2.
pub fn loaded() -> World {
    let mut world = World::new(1, 1, 1);
    world.happen(Deed::Insert);
    world.happen(Deed::Flush);
    world.settle();
    world
}

pub fn parts(world: &mut World) -> &mut Parts {
    &mut world.nodes.get_mut(&2).unwrap().distribution.sealed.get_mut(&101).unwrap().parts
}

fn upkeep(world: &mut World) -> Vec<String> {
    world.step(|_| true);
    assert!(world.is_settled(), "nothing waits for upkeep");
    world.last.upkeep.iter().map(Order::to_string).collect()
}

fn with_index_and_statistics(target: &mut Target) {
    target.indexes = vec![8];
    let sealed = target.channels.get_mut("0").unwrap().sealed.get_mut(&101).unwrap();
    sealed.indexes.push(8);
    sealed.statistics.push(103);
}

#[test]
fn a_dropped_index_leaves_before_its_successor_is_loaded() {
    let mut world = loaded();
    world.amend = with_index_and_statistics;
    parts(&mut world).indexes.push(LoadedIndex { id: 7, field: 102 });
    let statistics = "load JSON statistics of segment 101 on node 2";
    assert_eq!(upkeep(&mut world), ["drop indexes of segment 101 on node 2", statistics]);
    parts(&mut world).indexes.clear();
    assert_eq!(upkeep(&mut world), ["load indexes of segment 101 on node 2", statistics]);
    parts(&mut world).indexes.push(LoadedIndex { id: 8, field: 102 });
    assert_eq!(upkeep(&mut world), [statistics]);
    parts(&mut world).statistics.push(103);
    assert_eq!(upkeep(&mut world), [""; 0]);
}

#[test]
fn a_delegator_gets_the_partition_statistics_that_it_lacks() {
    let mut world = loaded();
    world.amend =
        |target| target.channels.get_mut("0").unwrap().info.partition_stats_versions = [(1, 9), (2, 5)].into();
    let mut report = |versions: &[(i64, i64)]| {
        let shard = world.nodes.get_mut(&1).unwrap().distribution.shards.get_mut("0").unwrap();
        shard.partition_statistics = versions.iter().copied().collect();
        upkeep(&mut world);
        world.last.upkeep.clone()
    };
    let order = |versions| [Order::PartitionStatistics { channel: "0".into(), node: 1, replica: 0, versions }];
    assert_eq!(report(&[]), order(vec![(1, 9), (2, 5)]));
    assert_eq!(report(&[(1, 8), (2, 5)]), order(vec![(1, 9)]));
    assert_eq!(report(&[(1, 9), (2, 6)]), []);
}

#[test]
fn upkeep_without_effect_is_repeated_less_and_less_often() {
    let mut runs = Runs::default();
    let lack = |field| Lack::Statistics([field].into_iter().collect());
    let order = |lack| Order::Complete { segment: 1, channel: "v".into(), worker: 2, delegator: 1, replica: 0, lack };
    let ignored = order(lack(103));
    for _ in 0..8 {
        runs.add(7, &ignored);
        runs.take().unwrap();
        runs.ended(7, &ignored, Ok(()));
        runs.cancel(&(7, ignored.key()));
    }
    assert!(runs.rests_until(7, &ignored).unwrap().duration_since(std::time::Instant::now()).as_secs() > 64);
    assert_eq!(runs.rests_until(7, &order(lack(104))), None, "other statistics are loaded at once");
    runs.forget_upkeep(7);
    assert_eq!(runs.rests_until(7, &ignored), None);
}

#[test]
fn upkeep_holds_up_only_the_release_of_its_segment() {
    let target = loaded().target();
    let drop = |segment| Order::DropIndexes { segment, worker: 2, delegator: 1, indexes: Vec::new() };
    let mut runs = Runs::default();
    runs.add(7, &drop(101));
    assert!(!runs.holds_up(7, &target));
    runs.take().unwrap();
    runs.ended(7, &drop(101), Err("no memory".into()));
    assert!(!runs.is_retrying(7));
    runs.add(7, &drop(99));
    assert!(runs.holds_up(7, &target));
    runs.add(8, &Order::Unwatch { channel: "0".into(), node: 1 });
    assert!(runs.holds_up(8, &target));
}
