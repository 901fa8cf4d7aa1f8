//! Tests of actions and reports that arrive late.

use std::time::{Duration, Instant};

use roost_core::pb::common::SegmentLevel;
use roost_core::pb::store::WorkerRole;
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
    let held = [false, true].map(|are_slow| SwitchFence::new(elected).blocked_until(7, &switch, are_slow));
    assert_eq!(held, [None, Some(elected + SLOW_SWITCH_DEADLINE)]);
}
