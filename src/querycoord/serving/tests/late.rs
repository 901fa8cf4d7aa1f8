//! Orders and reports that arrive late.

use std::time::{Duration, Instant};

use roost_core::pb::common::SegmentLevel;
use roost_core::pb::store::WorkerRole;
use tokio::io::{AsyncReadExt, Interest};
use tokio::net::TcpListener;

use super::super::order::Order;
use super::super::switch::{LateSwitches, SLOW_SWITCH_DEADLINE, SWITCH_DEADLINE};
use super::bench::{Bench, until};

#[tokio::test(flavor = "multi_thread")]
async fn the_end_of_a_term_resets_the_connections() {
    let bench = Bench::new().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    bench.session(9, WorkerRole::QueryNode, &listener.local_addr().unwrap().to_string(), false).await;
    let (mut socket, _) = listener.accept().await.unwrap();
    socket.read_u8().await.unwrap();
    bench.replica.follow(2, Some(2));
    // An ordinary close, after which the kernel delivers all queued bytes, is no error.
    let reset = tokio::time::timeout(Duration::from_secs(20), socket.ready(Interest::ERROR)).await;
    assert!(reset.expect("the connection was not reset").unwrap().is_error());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_is_deposed_while_it_opens_a_switch_sends_no_target() {
    let bench = Bench::loaded_with(1001).await;
    let held = bench.nodes.states.lock().await;
    let asked = *bench.nodes.states_asked.lock();
    bench.flush(1002, 5);
    until("a switch is open", || *bench.nodes.states_asked.lock() > asked).await;
    *bench.replica.deposed.lock() = Some(0);
    drop(held);
    until("a refusal", || *bench.replica.deposed.lock() >= Some(2)).await;
    assert_eq!(bench.search(), Some(10));
    *bench.replica.deposed.lock() = None;
    until("all rows", || bench.search() == Some(15)).await;
}

/// Regression: a paused leader's switch arrived after that of its successor, and searches missed imported rows.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_switches_only_after_the_deadline_of_the_previous_one() {
    let mut bench = Bench::loaded_with(1001).await;
    let elected = Instant::now();
    bench.lead_anew();
    bench.flush(1002, 5);
    until("new rows", || bench.search() == Some(15)).await;
    assert!(elected.elapsed() >= SWITCH_DEADLINE);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_lets_no_delegator_forget_deletes() {
    let bench = Bench::with_waits(Duration::MAX, Duration::MAX).await;
    bench.load().await;
    until("loaded", || bench.is_loaded()).await;
    let kept_from = &bench.nodes.deletes_kept_from;
    kept_from.lock().clear();
    bench.flush_at(SegmentLevel::L0, 2001, 0);
    until("a switch", || !kept_from.lock().is_empty()).await;
    assert_eq!(kept_from.lock()[0], 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_delegator_is_restarted_only_if_its_worker_confirms_the_loss() {
    let mut bench = Bench::new().await;
    bench.kill(3);
    bench.flush(1001, 10);
    bench.load().await;
    let is_settled = || bench.querycoord.serving.board.is_settled(bench.collection.id);
    until("loaded", || bench.search() == Some(10) && is_settled()).await;
    let restarts = || bench.nodes.asked.lock().iter().filter(|call| *call == "1 unwatch").count();

    bench.nodes.stale.lock().insert(2);
    until("a stale report", || bench.nodes.stale.lock().is_empty()).await;
    bench.flush(1002, 5);
    until("all rows", || bench.search() == Some(15) && is_settled()).await;
    assert_eq!(restarts(), 0);

    bench.nodes.lose_segments(2);
    until("all rows after a restart", || restarts() > 0 && bench.search() == Some(15)).await;
}

#[test]
fn a_new_leader_waits_for_the_long_deadline_only_where_switches_are_slow() {
    let elected = Instant::now() - SWITCH_DEADLINE;
    let switch = Order::Sync { channel: "v".into(), node: 1, replica: 0 };
    let held = [false, true].map(|are_slow| LateSwitches::since(elected).holds(7, &switch, are_slow));
    assert_eq!(held, [None, Some(elected + SLOW_SWITCH_DEADLINE)]);
}
