//! Broadcasts without failures, as callers and nodes see them.

use std::sync::atomic::Ordering;

use roost_state_machine::pb::common::ImmutableMessage;
use roost_state_machine::pb::store::BroadcastState;
use roost_state_machine::state::streaming::broadcast::SweepBroadcasts;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_broadcast_reaches_all_its_vchannels_over_streams_that_are_used_again() {
    let fixture = Fixture::new(config::BroadcastConfig::default()).await;
    let one = fixture.node().await;
    let two = fixture.node().await;
    fixture.assign(&one, &[0, 1]).await;
    fixture.assign(&two, &[2]).await;
    for n in 1..=3 {
        let answer = fixture.broadcast(message(&[0, 1, 2], "c")).await.unwrap();
        assert_eq!(answer.results.len(), 3);
        assert_eq!(answer.results[&vchannel(2)].timetick, n);
        let left = || fixture.task(answer.broadcast_id as i64).unwrap().unacked();
        wait_until("it is acknowledged", || left() == 0).await;
    }
    let ids = fixture.wals.broadcast_ids(&vchannel(0));
    assert!(ids.len() == 3 && ids.is_sorted());
    assert_eq!(
        (fixture.wals.broadcast_ids(&vchannel(1)), fixture.wals.broadcast_ids(&vchannel(2))),
        (ids.clone(), ids)
    );
    let streams = |node: &StreamingNode| node.faults.streams.load(Ordering::Relaxed);
    assert_eq!((streams(&one), streams(&two)), (2, 1), "one stream for each pchannel");
    wait_until("all are over", || fixture.totals().tombstones == 3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_call_is_answered_with_the_same_broadcast() {
    let fixture = Fixture::new(config::BroadcastConfig::default()).await;
    fixture.assign(&fixture.node().await, &[0]).await;
    let call = fixture.call();
    let first = fixture.broadcast_as(call.clone(), message(&[0], "c")).await.unwrap();
    wait_until("it is over", || fixture.totals().tombstones == 1).await;
    fixture.service.progress.clear();
    let again = fixture.broadcast_as(call, message(&[0], "c")).await.unwrap();
    assert_eq!(again, first);
    assert_eq!(fixture.wals.broadcast_ids(&vchannel(0)).len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn synchronous_broadcasts_wait_until_nodes_have_consumed_them() {
    let fixture = Fixture::new(config::BroadcastConfig::default()).await;
    fixture.assign(&fixture.node().await, &[0, 1]).await;
    let header =
        BroadcastHeader { vchannels: vec![vchannel(0), vchannel(1)], ack_sync_up: true, ..BroadcastHeader::default() };
    let answer = fixture.broadcast(message_with_header(header)).await.unwrap();
    let id = answer.broadcast_id as i64;
    assert_eq!(answer.results.len(), 2, "the caller is answered when it is appended");
    assert_eq!(fixture.task(id).unwrap().unacked(), 2);
    for (n, record) in fixture.wals.records().into_iter().enumerate() {
        assert_eq!(fixture.task(id).unwrap().state(), BroadcastState::Pending);
        let Message { payload, properties } = record.message;
        let copy = ImmutableMessage { id: None, payload, properties };
        for _ in 0..2 {
            fixture
                .acknowledge(BroadcastAckRequest { message: Some(copy.clone()), ..Default::default() })
                .await
                .unwrap();
        }
        assert_eq!(fixture.task(id).unwrap().unacked(), 1 - n);
    }
    wait_until("it is over", || fixture.task(id).unwrap().state() == BroadcastState::Tombstone).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_of_another_cluster_do_not_acknowledge_own_broadcasts() {
    let fixture = Fixture::new(config::BroadcastConfig::default()).await;
    fixture.assign(&fixture.node().await, &[0]).await;
    let header = BroadcastHeader { vchannels: vec![vchannel(0)], ack_sync_up: true, ..BroadcastHeader::default() };
    let id = fixture.broadcast(message_with_header(header)).await.unwrap().broadcast_id as i64;
    let Message { payload, mut properties } = fixture.wals.records().remove(0).message;
    properties.insert(message::REPLICATE_HEADER.into(), String::new());
    let copy = ImmutableMessage { id: None, payload, properties };
    // A rejection would keep the node from consuming further messages.
    fixture.acknowledge(BroadcastAckRequest { message: Some(copy), ..Default::default() }).await.unwrap();
    assert_eq!(fixture.task(id).unwrap().unacked(), 1, "its number is another cluster's");
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_broadcasts_are_not_reported_as_abandoned() {
    let fixture = Fixture::new(config::BroadcastConfig::default()).await;
    fixture.assign(&fixture.node().await, &[0]).await;
    let call = fixture.call();
    let id = fixture.broadcast_as(call.clone(), message(&[0], "c")).await.unwrap().broadcast_id as i64;
    wait_until("it is over", || fixture.totals().tombstones == 1).await;
    fixture.propose(Command::Broadcast(BroadcastCommand::Sweep(SweepBroadcasts { ids: vec![id] }))).await;
    fixture.service.progress.clear();
    let unknown = fixture.broadcast_as(call, message(&[0], "c")).await.unwrap_err();
    assert!(unknown.message().contains("has been deleted"), "{unknown:?}");
    assert_eq!(fixture.wals.broadcast_ids(&vchannel(0)).len(), 1);
}

/// The copies exceed the limit of bytes in flight, and the vchannels exceed the limit of parallel appends.
#[tokio::test(flavor = "multi_thread")]
async fn a_large_message_reaches_many_vchannels_with_few_copies_at_a_time() {
    let fixture = Fixture::new(config::BroadcastConfig::default()).await;
    fixture.assign(&fixture.node().await, &[0, 1, 2]).await;
    let vchannels: Vec<String> = (0..300).map(|n| format!("{}_9v{n}", pchannel(n % 3))).collect();
    let header = BroadcastHeader { vchannels, ..BroadcastHeader::default() };
    let large = Message { payload: vec![7; 1 << 20], ..message_with_header(header) };
    let answer = fixture.broadcast(large).await.unwrap();
    assert_eq!(answer.results.len(), 300);
    wait_until("it is over", || fixture.totals().tombstones == 1).await;
    assert_eq!(fixture.wals.records().len(), 300);
}
