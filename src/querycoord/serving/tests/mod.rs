//! Tests against simulated query nodes as strict as Milvus' own. Under any fault, a search finds each row exactly once.

mod calls;
mod changes;
mod faults;
mod fixture;
mod handoff;
mod invariants;
mod late;
mod leftovers;
mod maintenance;
mod model;
mod new_leader;
mod node;
mod over_sockets;
mod policies;
mod progress;
mod replacement;
mod settings;
mod steady;
mod wake;

use litemap::LiteMap;
use model::{SimEvent, World};
use proptest::prelude::*;
use roost_config::SegmentPolicy;
use roost_state_machine::pb::store;

use super::action::{Action, ActionKey};
use super::plan::QueryNodeView;
use super::replica_nodes::assign_nodes;

#[test]
fn an_empty_collection_is_watched_synced_and_then_searched() {
    let mut world = World::new(1, 2, 1);
    let told = |world: &mut World| world.step(|_| true).join(", ");
    assert_eq!(told(&mut world), "watch 0 on 1, watch 1 on 2", "each where its log is written");
    assert_eq!(told(&mut world), "", "they are still reading the logs");
    assert_eq!(told(&mut world), "sync 0 on 1, sync 1 on 2");
    assert_eq!(told(&mut world), "");
    assert_eq!(told(&mut world), "", "what was reached is on record");
    assert!(world.is_settled());
    assert_eq!(world.count(0), Some(0));
}

#[test]
fn saved_rows_are_loaded_before_the_first_search() {
    let mut world = World::new(1, 1, 2);
    for _ in 0..4 {
        world.apply(SimEvent::Insert);
        world.apply(SimEvent::Flush);
    }
    world.settle();
    assert_eq!(world.count(0), Some(world.rows));
    // Both workers have a part of the segments.
    assert!(world.workers().iter().all(|node| !world.nodes[node].dist.sealed.is_empty()));
}

#[test]
fn flushed_segments_replace_growing_ones() {
    let mut world = World::new(1, 1, 1);
    world.settle();
    world.apply(SimEvent::Insert);
    world.apply(SimEvent::Flush);
    let mut seen = Vec::new();
    loop {
        seen.extend(world.step(|_| true));
        assert_eq!(world.count(0), Some(world.rows), "{seen:?}");
        if world.is_settled() {
            break;
        }
    }
    let expected = ["load 101 on 2 by 1", "sync 0 on 1", "forget 100 on 1"];
    assert_eq!(seen, expected);
}

/// Regression: a new delegator was routed to a copy that had been released meanwhile, and stayed unserviceable.
#[test]
fn a_copy_that_a_new_delegator_needs_stays() {
    let mut world = World::new(1, 1, 1);
    for event in [SimEvent::Insert, SimEvent::Flush, SimEvent::Insert, SimEvent::Flush] {
        world.apply(event);
    }
    world.settle();
    world.apply(SimEvent::AddWorker);
    let moved = world.step(|_| true);
    assert!(moved.len() == 1 && moved[0].starts_with("load") && moved[0].ends_with("on 3 by 1"), "{moved:?}");
    // Worker 2 still has an unused copy when the delegator leaves.
    world.apply(SimEvent::Drain(0));
    world.apply(SimEvent::AddStreamer);
    let watched = world.step(|action| matches!(action, Action::Watch { .. }));
    assert_eq!(watched, ["watch 0 on 4"]);
    world.settle();
    assert_eq!(world.count(0), Some(world.rows));
    world.apply(SimEvent::Kill(0));
    world.settle();
    world.check_nothing_is_left();
}

/// A delegator that sends searches to a worker without the segment gets another route.
#[test]
fn a_segment_that_its_worker_lost_is_loaded_again() {
    let mut world = World::new(1, 1, 2);
    world.apply(SimEvent::Insert);
    world.apply(SimEvent::Flush);
    world.settle();
    for worker in world.workers() {
        world.nodes.get_mut(&worker).unwrap().dist.sealed.clear();
    }
    assert_eq!(world.count(0), None);
    assert_eq!(world.step(|_| true), ["load 101 on 3 by 1"], "on worker 2 it would lack its deletes");
    world.settle();
    assert_eq!(world.count(0), Some(world.rows));
}

#[test]
fn a_lost_segment_avoids_the_worker_to_which_a_silent_delegator_has_a_route() {
    let mut world = World::new(1, 1, 1);
    for event in [SimEvent::Insert, SimEvent::Flush, SimEvent::Insert, SimEvent::Flush] {
        world.apply(event);
    }
    world.settle();
    world.nodes.get_mut(&2).unwrap().dist.sealed.clear();
    world.apply(SimEvent::AddStreamer);
    world.apply(SimEvent::Hang(0));
    assert_eq!(world.step(|_| true), ["watch 0 on 3"]);
    assert_eq!(world.step(|_| true), [""; 0], "delegator 1 would search the segments without their deletes");
    assert!(world.last_plan.stuck.as_ref().is_some_and(|reason| reason.starts_with("node 1 does not answer")));
    world.apply(SimEvent::AddWorker);
    let actions: Vec<String> = (0..10).flat_map(|_| world.step(|_| true)).collect();
    assert_eq!(actions, ["load 103 on 4 by 3", "load 101 on 4 by 3", "sync 0 on 3"], "balance avoids worker 2 too");
    assert_eq!(world.count(0), Some(world.rows));
}

#[test]
fn a_delegator_is_replaced_if_its_only_worker_lost_segments() {
    let mut world = World::new(1, 1, 1);
    for event in [SimEvent::Insert, SimEvent::Flush, SimEvent::Insert, SimEvent::Flush] {
        world.apply(event);
    }
    world.settle();
    world.nodes.get_mut(&2).unwrap().dist.sealed.clear();
    world.busy.extend([101, 103].map(|segment| (ActionKey::Segment(segment, 1), None)));
    assert_eq!(world.step(|_| true), [""; 0], "open releases may still remove the routes");
    world.busy.clear();
    assert_eq!(world.step(|_| true), ["unwatch 0 on 1"], "a load through it would lack the deletes");
    for _ in 0..10 {
        world.step(|_| true);
        assert!(world.count(0).is_none_or(|found| found == world.rows));
    }
    assert_eq!(world.count(0), Some(world.rows));
}

#[test]
fn routes_to_a_worker_that_died_with_replaced_segments_are_removed() {
    let mut world = World::new(1, 1, 1);
    for event in [SimEvent::Insert, SimEvent::Flush, SimEvent::Insert, SimEvent::Flush] {
        world.apply(event);
    }
    world.settle();
    for event in [SimEvent::Compact, SimEvent::Kill(1), SimEvent::AddWorker] {
        world.apply(event);
    }
    assert_eq!(world.step(|_| true), ["load 104 on 3 by 1"]);
    assert_eq!(world.step(|_| true), ["sync 0 on 1"]);
    assert_eq!(world.step(|_| true), ["unroute 101 on 1", "unroute 103 on 1"]);
    assert_eq!(world.count(0), Some(world.rows));
    world.check_nothing_is_left();
}

/// The worker reports the copy before the delegator reports its new route.
#[test]
fn a_move_that_another_leader_began_is_completed() {
    let mut world = World::new(1, 1, 2);
    world.apply(SimEvent::Insert);
    world.apply(SimEvent::Flush);
    world.settle();
    let mut copy = world.nodes[&2].dist.sealed[&101].clone();
    copy.version += 1;
    world.nodes.get_mut(&3).unwrap().dist.sealed.insert(101, copy);

    world.pins.segments.insert((0, 101), [2].into());
    let mut actions = Vec::new();
    world.step(|action| {
        actions.push(action.clone());
        false
    });
    assert!(matches!(actions[..], [Action::Release { holder: 3, delegator: None, .. }]), "{actions:?}");

    world.pins.segments.clear();
    world.busy.insert(ActionKey::Segment(101, 3), None);
    assert_eq!(world.step(|_| true), [""; 0], "no route to a copy that is being released");
    world.busy.clear();
    assert_eq!(world.step(|_| true), ["route 101 on 3 by 1"]);
    world.busy.insert(ActionKey::Segment(101, 3), None);
    assert_eq!(world.step(|_| true), [""; 0], "the other copy may soon be the last one");
    world.busy.clear();
    assert_eq!(world.step(|_| true), ["release 101 on 2"]);
    assert_eq!(world.count(0), Some(world.rows));
}

#[test]
fn a_silent_worker_is_replaced_but_keeps_its_data_until_it_answers() {
    let mut world = World::new(1, 1, 2);
    world.apply(SimEvent::Insert);
    world.apply(SimEvent::Flush);
    world.settle();
    world.apply(SimEvent::Hang(1));
    assert_eq!(world.step(|_| true), ["load 101 on 3 by 1"]);
    assert_eq!(world.step(|_| true), [""; 0]);
    world.apply(SimEvent::Hang(1));
    assert_eq!(world.step(|_| true), ["release 101 on 2"]);
}

#[test]
fn a_draining_worker_is_needed_while_an_older_target_uses_it() {
    let mut world = World::new(1, 1, 1);
    for event in [SimEvent::Insert, SimEvent::Flush, SimEvent::Insert, SimEvent::Flush] {
        world.apply(event);
    }
    world.settle();
    for event in [SimEvent::AddWorker, SimEvent::Compact, SimEvent::Drain(1)] {
        world.apply(event);
    }
    world.step(|_| false);
    assert!(!world.last_plan.can_serve_without(2), "searches still read the inputs of the merge there");
    world.settle();
    assert!(world.last_plan.can_serve_without(2));
}

#[test]
fn a_segment_goes_where_an_operator_sends_it_while_that_node_lives() {
    let mut world = World::new(1, 1, 3);
    world.apply(SimEvent::Insert);
    world.apply(SimEvent::Flush);
    world.settle();
    world.pins.segments.insert((0, 101), [4].into());
    assert_eq!(world.step(|_| true), ["load 101 on 4 by 1"]);
    assert_eq!(world.step(|_| true), ["release 101 on 2"]);
    world.apply(SimEvent::Kill(3));
    assert_eq!(world.step(|_| true), ["load 101 on 2 by 1"]);
}

#[test]
fn a_delegator_outside_its_replica_answers_until_the_next_one_does() {
    let mut world = World::new(1, 1, 1);
    world.apply(SimEvent::Insert);
    world.apply(SimEvent::Flush);
    world.settle();
    world.apply(SimEvent::AddStreamer);
    world.nodes.get_mut(&1).unwrap().view.is_streamer = false;
    for _ in 0..10 {
        world.step(|_| true);
        assert_eq!(world.count(0), Some(world.rows));
    }
    assert!(world.nodes[&1].dist.shards.is_empty());
}

#[test]
fn two_replicas_that_each_lose_another_kind_of_node_join_what_is_left() {
    let mut world = World::new(2, 2, 2);
    world.apply(SimEvent::Insert);
    world.apply(SimEvent::Flush);
    world.settle();
    world.apply(SimEvent::Kill(3));
    world.apply(SimEvent::Kill(0));
    for _ in 0..5 {
        world.step(|_| true);
    }
    assert_eq!(world.count(0), Some(world.rows));
}

#[test]
fn nodes_stay_with_their_replica_and_are_shared_evenly() {
    let view = QueryNodeView { is_worker: true, ..QueryNodeView::default() };
    let mut nodes: LiteMap<i64, QueryNodeView> = (1..=5).map(|id| (id, view)).collect();
    let replica = |id| store::Replica { id, resource_group: "g".into() };
    let load = store::Load { replicas: vec![replica(7), replica(8)], ..Default::default() };
    let mut told = store::Serving::default();
    let workers = |told: &mut store::Serving, nodes: &LiteMap<i64, QueryNodeView>| {
        let node_groups = nodes.iter().filter(|(_, view)| !view.leaving).map(|(id, _)| (*id, "g".to_owned())).collect();
        let replica_nodes = assign_nodes(&load, told, nodes, &node_groups, false);
        told.replicas =
            replica_nodes.iter().map(|nodes| store::ServingReplica::from(&nodes.to_served(Vec::new()))).collect();
        replica_nodes.into_iter().map(|nodes| nodes.workers).collect::<Vec<_>>()
    };
    assert_eq!(workers(&mut told, &nodes), [vec![1, 3, 5], vec![2, 4]]);
    nodes.remove(&4);
    nodes.insert(6, view);
    assert_eq!(workers(&mut told, &nodes), [vec![1, 3, 5], vec![2, 6]]);
    nodes.remove(&2);
    nodes.remove(&6);
    assert_eq!(workers(&mut told, &nodes), [vec![1, 3], vec![5]]);
    // A leaving node continues to serve, and another node replaces it.
    nodes.insert(5, QueryNodeView { leaving: true, ..view });
    assert_eq!(workers(&mut told, &nodes), [vec![1], vec![3, 5]]);
}

#[test]
fn a_group_with_its_own_streaming_node_uses_no_other() {
    let streamer = QueryNodeView { is_streamer: true, ..QueryNodeView::default() };
    let mut nodes: LiteMap<i64, QueryNodeView> = (1..=2).map(|id| (id, streamer)).collect();
    let replicas = vec![store::Replica { id: 7, resource_group: "g".into() }];
    let load = store::Load { replicas, ..Default::default() };
    let node_groups = [(2, "g".to_owned())].into_iter().collect();
    assert_eq!(assign_nodes(&load, &store::Serving::default(), &nodes, &node_groups, false)[0].streamers, [2]);
    nodes.insert(2, QueryNodeView { leaving: true, ..streamer });
    assert_eq!(assign_nodes(&load, &store::Serving::default(), &nodes, &node_groups, false)[0].streamers, [1, 2]);
    assert_eq!(assign_nodes(&load, &store::Serving::default(), &nodes, &node_groups, true)[0].streamers, [2]);
}

fn events() -> impl Strategy<Value = Vec<(SimEvent, u64)>> {
    let event = prop_oneof![
        4 => Just(SimEvent::Insert),
        4 => Just(SimEvent::Flush),
        2 => Just(SimEvent::Compact),
        2 => Just(SimEvent::CreatePartition),
        1 => (0..4_usize).prop_map(SimEvent::Kill),
        1 => (0..4_usize).prop_map(SimEvent::Drain),
        1 => (0..6_usize).prop_map(SimEvent::Hang),
        1 => (1..4_i64).prop_map(SimEvent::Replicas),
        2 => Just(SimEvent::AddWorker),
        2 => Just(SimEvent::AddStreamer),
        1 => Just(SimEvent::NewLeader),
        6 => Just(SimEvent::Nothing),
    ];
    proptest::collection::vec((event, any::<u64>()), 1..60)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

    /// Actions may take arbitrarily long, and nodes join, leave and die in between.
    #[test]
    fn a_search_finds_every_row_once_or_fails(
        replicas in 1..3_usize,
        policy in 0..SegmentPolicy::ALL.len(),
        events in events(),
    ) {
        let mut world = World::new(replicas, 2, 2);
        world.policy = SegmentPolicy::ALL[policy];
        for (event, luck) in events {
            world.apply(event);
            let mut at = 0;
            world.step(|_| { at += 1; luck >> (at % 64) & 1 == 0 });
            for replica in 0..world.load.replicas.len() {
                if let Some(found) = world.count(replica) {
                    prop_assert_eq!(found, world.rows, "{:?}", event);
                }
            }
        }
        world.heal();
        world.settle();
        for replica in 0..world.load.replicas.len() {
            prop_assert_eq!(world.count(replica), Some(world.rows));
        }
        world.check_nothing_is_left();
    }
}
