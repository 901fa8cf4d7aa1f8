//! Flushed rows stay growing for a while, and nothing else waits for that.

use std::time::{Duration, Instant};

use roost_core::pb::common::{SegmentLevel, SegmentState};
use roost_core::state::DEFAULT_PARTITION;

use super::bench::{Bench, until};
use super::calls::call;

const GROWING: i64 = 1002;
const HOUR_MS: u64 = 3_600_000;

impl Bench {
    /// Returns a collection with 10 sealed rows, whose growing segment of 5 rows has just been flushed.
    async fn after_flush(handoff_delay_ms: u64) -> Self {
        let bench = Bench::loaded_with(1001).await;
        bench.configure(|query| query.handoff_delay_ms = handoff_delay_ms);
        bench.put_segment(DEFAULT_PARTITION, SegmentLevel::L1, SegmentState::Growing, GROWING, 5);
        let target = || bench.querycoord.serving.board.target(bench.collection.id).unwrap();
        until("it grows", || target().channels[&bench.vchannel()].info.unflushed_segment_ids == [GROWING]).await;
        bench.forget_in(SegmentState::Growing, GROWING);
        bench.flush(GROWING, 5);
        bench
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn flushed_rows_are_handed_off_after_the_delay() {
    let bench = Bench::after_flush(1500).await;
    let flushed_at = Instant::now();
    until("the handoff", || bench.search() == Some(15)).await;
    assert!(flushed_at.elapsed() > Duration::from_secs(1));
}

#[tokio::test(flavor = "multi_thread")]
async fn further_flushes_do_not_prolong_the_delay() {
    let bench = Bench::after_flush(500).await;
    for segment in 2000..2500 {
        if bench.was_ordered(GROWING) {
            return;
        }
        bench.flush(segment, 1);
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    panic!("the handoff has not begun");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refresh_does_not_wait_for_the_delay() {
    let bench = Bench::after_flush(HOUR_MS).await;
    bench.querycoord.refresh(&call(Duration::from_secs(10)), bench.collection.id).await.unwrap();
    until("the handoff", || bench.search() == Some(15)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replaced_segment_does_not_wait_for_the_delay() {
    let bench = Bench::after_flush(HOUR_MS).await;
    bench.forget(1001);
    bench.flush(1003, 20);
    until("its successor is searched", || bench.search() == Some(25)).await;
}
