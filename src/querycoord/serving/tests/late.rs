//! Tests of actions and reports that arrive late.

use std::time::{Duration, Instant};

use roost_state_machine::pb::common::SegmentLevel;
use roost_state_machine::pb::store::WorkerRole;
use tokio::io::{AsyncReadExt, Interest};
use tokio::net::TcpListener;

use super::super::action::Action;
use super::super::switch::{SLOW_SWITCH_DEADLINE, SWITCH_DEADLINE, SwitchFence};
use super::fixture::{Fixture, until};

#[tokio::test(flavor = "multi_thread")]
async fn the_end_of_a_term_resets_the_connections() {
    let fixture = Fixture::new().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    fixture.session(9, WorkerRole::QueryNode, &listener.local_addr().unwrap().to_string(), false).await;
    let (mut socket, _) = listener.accept().await.unwrap();
    socket.read_u8().await.unwrap();
    fixture.raft.follow(2, Some(2));
    // A graceful close, after which the kernel still delivers queued bytes, would not raise an error.
    let reset = tokio::time::timeout(Duration::from_secs(20), socket.ready(Interest::ERROR)).await;
    assert!(reset.expect("the connection was not reset").unwrap().is_error());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_is_deposed_while_it_opens_a_switch_sends_no_target() {
    let fixture = Fixture::loaded_with(1001).await;
    let held = fixture.nodes.states.lock().await;
    let asked = *fixture.nodes.states_asked.lock();
    fixture.flush(1002, 5);
    until("a switch is open", || *fixture.nodes.states_asked.lock() > asked).await;
    *fixture.raft.deposed.lock() = Some(0);
    drop(held);
    until("a refusal", || *fixture.raft.deposed.lock() >= Some(2)).await;
    assert_eq!(fixture.search(), Some(10));
    *fixture.raft.deposed.lock() = None;
    until("all rows", || fixture.search() == Some(15)).await;
}

/// Regression: a paused leader's switch arrived after that of its successor, and searches missed imported rows.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_switches_only_after_the_deadline_of_the_previous_one() {
    let mut fixture = Fixture::loaded_with(1001).await;
    let elected = Instant::now();
    fixture.start_new_term();
    fixture.flush(1002, 5);
    until("new rows", || fixture.search() == Some(15)).await;
    assert!(elected.elapsed() >= SWITCH_DEADLINE);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_lets_no_delegator_forget_deletes() {
    let fixture = Fixture::with_timeouts(Duration::MAX, Duration::MAX).await;
    fixture.load().await;
    until("loaded", || fixture.is_loaded()).await;
    let kept_from = &fixture.nodes.delete_checkpoints;
    kept_from.lock().clear();
    fixture.flush_at(SegmentLevel::L0, 2001, 0);
    until("a switch", || !kept_from.lock().is_empty()).await;
    assert_eq!(kept_from.lock()[0], 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_delegator_forgets_no_deletes_after_a_load_without_an_answer() {
    let mut fixture = Fixture::loaded_with(1001).await;
    let nodes = fixture.nodes.clone();
    let worker = || {
        let requests = nodes.load_requests.lock();
        requests.iter().find(|request| request.infos[0].segment_id == 1002).map(|request| request.dst_node_id)
    };
    nodes.stalled.lock().extend([2, 3]);
    fixture.flush(1002, 5);
    until("a load runs", || worker().is_some()).await;
    nodes.stalled.lock().retain(|node| Some(*node) == worker());
    fixture.kill(worker().unwrap());
    let is_settled = || fixture.querycoord.serving.cache.is_settled(fixture.collection.id);
    until("all rows", || fixture.search() == Some(15) && is_settled()).await;

    nodes.delete_checkpoints.lock().clear();
    fixture.flush_at(SegmentLevel::L0, 2001, 0);
    until("a switch", || !nodes.delete_checkpoints.lock().is_empty()).await;
    assert_eq!(nodes.delete_checkpoints.lock()[0], 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_delegator_is_restarted_only_if_its_worker_confirms_the_loss() {
    let mut fixture = Fixture::new().await;
    fixture.kill(3);
    fixture.flush(1001, 10);
    fixture.load().await;
    let is_settled = || fixture.querycoord.serving.cache.is_settled(fixture.collection.id);
    until("loaded", || fixture.search() == Some(10) && is_settled()).await;
    let restarts = || fixture.nodes.calls.lock().iter().filter(|call| *call == "1 unwatch").count();

    fixture.nodes.stale.lock().insert(2);
    until("a stale report", || fixture.nodes.stale.lock().is_empty()).await;
    fixture.flush(1002, 5);
    until("all rows", || fixture.search() == Some(15) && is_settled()).await;
    assert_eq!(restarts(), 0);

    fixture.nodes.lose_segments(2);
    until("all rows after a restart", || restarts() > 0 && fixture.search() == Some(15)).await;
}

#[test]
fn a_new_leader_waits_for_the_long_deadline_only_where_switches_are_slow() {
    let elected = Instant::now() - SWITCH_DEADLINE;
    let switch = Action::Sync { channel: "v".into(), node: 1, replica: 0 };
    let held = |are_slow| SwitchFence::new(elected).blocked_until(7, &switch, are_slow, Some(Instant::now()));
    assert_eq!([false, true].map(held), [None, Some(elected + SLOW_SWITCH_DEADLINE)]);
}

#[test]
fn a_new_leader_relies_on_no_route_that_a_late_release_may_remove() {
    let elected = Instant::now() - SLOW_SWITCH_DEADLINE;
    let mut fence = SwitchFence::new(elected);
    let mut is_held = |action: Action| fence.blocked_until(7, &action, false, Some(elected)).is_some();
    let route = |delegator| Action::Route { segment: 5, channel: "v".into(), worker: 2, delegator, replica: 0 };
    assert!(is_held(route(1)), "the report is from before the deadline");
    assert!(!is_held(Action::Unwatch { channel: "v".into(), node: 1 }));
    for node in [1, 4] {
        assert!(!is_held(Action::Watch { channel: "v".into(), node, replica: 0 }));
    }
    assert!(is_held(route(1)), "the release would reach the successor on the same node");
    assert!(!is_held(route(4)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_is_deposed_while_it_opens_a_release_removes_no_route() {
    let fixture = Fixture::loaded_with(1001).await;
    let copies = || fixture.nodes.data_count(2) + fixture.nodes.data_count(3);
    let held_switch = fixture.nodes.syncs.lock().await;
    fixture.take_calls();
    fixture.drop_silently(1001);
    fixture.flush(1002, 5);
    until("the switch has arrived", || fixture.nodes.calls.lock().iter().any(|call| call == "1 sync")).await;
    let held = fixture.nodes.states.lock().await;
    let asked = *fixture.nodes.states_asked.lock();
    drop(held_switch);
    until("a release is open", || *fixture.nodes.states_asked.lock() > asked).await;
    *fixture.raft.deposed.lock() = Some(0);
    drop(held);
    until("a refusal", || *fixture.raft.deposed.lock() >= Some(2)).await;
    assert_eq!(copies(), 2);
    *fixture.raft.deposed.lock() = None;
    until("it is released", || copies() == 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_that_its_delegator_fails_to_release_is_released_directly() {
    let fixture = Fixture::loaded_with(1001).await;
    *fixture.nodes.forwards_no_releases.lock() = true;
    fixture.drop_silently(1001);
    fixture.flush(1002, 5);
    let copies = || fixture.nodes.data_count(2) + fixture.nodes.data_count(3);
    until("it is released", || fixture.search() == Some(5) && copies() == 1).await;
}
