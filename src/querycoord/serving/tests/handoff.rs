//! Tests of the handoff delay: flushed segments stay growing for a while, and no other change is delayed.

use std::time::{Duration, Instant};

use roost_state_machine::pb::common::{SegmentLevel, SegmentState};
use roost_state_machine::state::DEFAULT_PARTITION;

use super::calls::call;
use super::fixture::{Fixture, until};

const GROWING: i64 = 1002;
const HOUR_MS: u64 = 3_600_000;

impl Fixture {
    /// Returns a collection with 10 sealed rows, whose growing segment of 5 rows has just been flushed.
    async fn after_flush(handoff_delay_ms: u64) -> Self {
        let fixture = Fixture::loaded_with(1001).await;
        fixture.configure(|query| query.handoff_delay_ms = handoff_delay_ms);
        fixture.put_segment(DEFAULT_PARTITION, SegmentLevel::L1, SegmentState::Growing, GROWING, 5);
        let target = || fixture.querycoord.serving.cache.target(fixture.collection.id).unwrap();
        until("it grows", || target().channels[&fixture.vchannel()].info.unflushed_segment_ids == [GROWING]).await;
        fixture.drop_silently_in(SegmentState::Growing, GROWING);
        fixture.flush(GROWING, 5);
        fixture
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn flushed_rows_are_handed_off_after_the_delay() {
    let fixture = Fixture::after_flush(1500).await;
    let flushed_at = Instant::now();
    until("the handoff", || fixture.search() == Some(15)).await;
    assert!(flushed_at.elapsed() > Duration::from_secs(1));
}

#[tokio::test(flavor = "multi_thread")]
async fn further_flushes_do_not_prolong_the_delay() {
    let fixture = Fixture::after_flush(500).await;
    for segment in 2000..2500 {
        if fixture.was_requested(GROWING) {
            return;
        }
        fixture.flush(segment, 1);
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    panic!("the handoff has not begun");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refresh_does_not_wait_for_the_delay() {
    let fixture = Fixture::after_flush(HOUR_MS).await;
    fixture.querycoord.refresh(&call(Duration::from_secs(10)), fixture.collection.id).await.unwrap();
    until("the handoff", || fixture.search() == Some(15)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replaced_segment_does_not_wait_for_the_delay() {
    let fixture = Fixture::after_flush(HOUR_MS).await;
    fixture.drop_silently(1001);
    fixture.flush(1003, 20);
    until("its successor is searched", || fixture.search() == Some(25)).await;
}
