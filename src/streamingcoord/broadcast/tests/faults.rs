//! Despite node failures and leader changes, a message reaches all vchannels, in order, before its caller gets a reply.

use std::sync::atomic::Ordering;

use roost_milvus::nodes::streaming_error::streaming_code;
use roost_state_machine::pb::store::PChannelState;
use roost_state_machine::pb::streaming::StreamingCode;
use roost_state_machine::state::streaming::broadcast::AbandonBroadcast;

use super::*;

/// Returns the broadcast ids of a vchannel in WAL order, without duplicates.
fn distinct_broadcasts(fixture: &Fixture, number: u16) -> Vec<u64> {
    let mut ids = Vec::new();
    for id in fixture.wals.broadcast_ids(&vchannel(number)) {
        if !ids.contains(&id) {
            ids.push(id);
        }
    }
    ids
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_begins_until_every_vchannel_can_be_reached() {
    let fixture = Fixture::new(config::BroadcastConfig::default()).await;
    let node = fixture.node().await;
    fixture.assign(&node, &[0]).await;
    let pending = fixture.spawn_broadcast(message(&[0, 1], "c"));
    wait_until("it is tried", || {
        fixture.tasks().first().is_some_and(|row| fixture.service.progress.failures(row.id).attempts > 1)
    })
    .await;
    assert!(fixture.wals.broadcast_ids(&vchannel(0)).is_empty() && !fixture.tasks()[0].begun);
    fixture.assign(&node, &[1]).await;
    pending.await.unwrap().unwrap();
    assert_eq!(
        (fixture.wals.broadcast_ids(&vchannel(0)).len(), fixture.wals.broadcast_ids(&vchannel(1)).len()),
        (1, 1)
    );
}

#[tokio::test(flavor = "multi_thread")]
#[allow(deprecated, reason = "the shortest acknowledgement")]
async fn a_replayed_ack_is_recorded_although_its_broadcast_is_blocked() {
    let fixture = Fixture::new(config::BroadcastConfig::default()).await;
    fixture.assign(&fixture.node().await, &[0]).await;
    let _pending = [(); 2].map(|()| fixture.spawn_broadcast(message(&[0, 1], "c")));
    wait_until("both are submitted", || fixture.tasks().len() == 2).await;
    let id = fixture.tasks()[1].id;
    let ack = BroadcastAckRequest { broadcast_id: id.unsigned_abs(), vchannel: vchannel(1), message: None };
    fixture.acknowledge(ack).await.unwrap();
    assert!(fixture.task(id).unwrap().channels.iter().any(|channel| channel.acked && channel.vchannel == vchannel(1)));
}

#[tokio::test(flavor = "multi_thread")]
async fn one_order_for_each_resource_and_no_waiting_for_others() {
    let fixture = Fixture::new(config::BroadcastConfig::default()).await;
    let one = fixture.node().await;
    let two = fixture.node().await;
    fixture.assign(&one, &[0]).await;
    let first = fixture.spawn_broadcast(message(&[0, 1], "c"));
    wait_until("it waits for a node", || fixture.tasks().len() == 1).await;
    let second = fixture.spawn_broadcast(message(&[0], "c"));
    wait_until("both are there", || fixture.tasks().len() == 2).await;
    fixture.broadcast(message(&[0], "d")).await.unwrap();
    let ids: Vec<i64> = fixture.tasks().iter().map(|row| row.id).collect();
    assert_eq!(fixture.wals.broadcast_ids(&vchannel(0)), [ids[2] as u64], "another resource, another turn");
    fixture.assign(&two, &[1]).await;
    first.await.unwrap().unwrap();
    second.await.unwrap().unwrap();
    assert_eq!(distinct_broadcasts(&fixture, 0), [ids[2] as u64, ids[0] as u64, ids[1] as u64]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_leader_finishes_broadcasts_in_progress() {
    let mut fixture = Fixture::new(config::BroadcastConfig::default()).await;
    let one = fixture.node().await;
    let two = fixture.node().await;
    fixture.assign(&one, &[0]).await;
    fixture.assign(&two, &[1]).await;
    two.faults.hangs.store(true, Ordering::Relaxed);
    let call = fixture.call();
    let service = fixture.service.clone();
    let kept = call.clone();
    let pending = tokio::spawn(async move {
        let mut request = tonic::Request::new(BroadcastRequest { message: Some(message(&[0, 1], "c")) });
        request.extensions_mut().insert(kept);
        service.broadcast(request).await
    });
    wait_until("both have it, one did not say so", || fixture.wals.records().len() == 2).await;
    let id = fixture.tasks()[0].id as u64;
    let second = fixture.spawn_broadcast(message(&[0], "c"));
    wait_until("another one waits", || fixture.tasks().len() == 2).await;
    fixture.raft.follow(1, None);
    // The caller's ingress resends the call.
    assert!(pending.await.unwrap().is_err());
    assert!(second.await.unwrap().is_err());
    two.faults.hangs.store(false, Ordering::Relaxed);
    fixture.lead(2);
    let again = fixture.broadcast_as(call, message(&[0, 1], "c")).await.unwrap();
    assert_eq!(again.broadcast_id, id);
    wait_until("both are over", || fixture.totals().tombstones == 2).await;
    let copies: Vec<_> = fixture.wals.records().into_iter().filter(|record| record.broadcast_id == id).collect();
    assert!(copies.len() >= 3, "appended again, and recognisable");
    for vchannel in [vchannel(0), vchannel(1)] {
        let own: Vec<_> = copies.iter().filter(|record| record.vchannel == vchannel).collect();
        assert!(own.iter().all(|record| record.message == own[0].message));
    }
    let order = distinct_broadcasts(&fixture, 0);
    assert_eq!((order.len(), order[0]), (2, id));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broadcast_survives_the_death_of_a_node() {
    let fixture = Fixture::new(config::BroadcastConfig::default()).await;
    let one = fixture.node().await;
    let two = fixture.node().await;
    let three = fixture.node().await;
    fixture.assign(&one, &[0]).await;
    fixture.assign(&two, &[1]).await;
    fixture.broadcast(message(&[0, 1], "c")).await.unwrap();
    two.faults.drops_messages.store(true, Ordering::Relaxed);
    let pending = fixture.spawn_broadcast(message(&[0, 1], "c"));
    wait_until("one of them has it", || fixture.wals.broadcast_ids(&vchannel(0)).len() == 2).await;
    assert!(!pending.is_finished());
    two.kill();
    fixture.assign(&three, &[1]).await;
    let answer = pending.await.unwrap().unwrap();
    assert_eq!(answer.results.len(), 2);
    assert_eq!(distinct_broadcasts(&fixture, 0), distinct_broadcasts(&fixture, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_its_pchannel_is_reported_once_per_term() {
    let fixture = Fixture::new(config::BroadcastConfig::default()).await;
    let node = fixture.node().await;
    node.faults.denies_ownership.store(true, Ordering::Relaxed);
    fixture.assign(&node, &[0]).await;
    let pending = fixture.spawn_broadcast(message(&[0], "c"));
    let state = || {
        let view = fixture.raft.view().unwrap();
        view.pchannel(&pchannel(0)).unwrap().unwrap().state()
    };
    wait_until("it is not available", || state() == PChannelState::Unavailable).await;
    node.faults.denies_ownership.store(false, Ordering::Relaxed);
    fixture.assign(&node, &[0]).await;
    pending.await.unwrap().unwrap();
}

/// The deletion of an abandoned broadcast is visible before its proposer has the reply.
#[tokio::test(flavor = "multi_thread")]
async fn a_caller_that_finds_its_broadcast_deleted_waits_for_the_reason() {
    let fixture = Fixture::new(config::BroadcastConfig::default()).await;
    for (is_answered, expected) in [(true, "was cancelled: asked"), (false, "has been deleted")] {
        let pending = fixture.spawn_broadcast(message(&[0], "c"));
        wait_until("it is pending", || !fixture.tasks().is_empty()).await;
        let id = fixture.tasks()[0].id;
        pending.abort();
        let mut waiting = std::pin::pin!(fixture.service.wait_for_results(id, 1, call().deadline));
        let proposal = async {
            fixture.propose(Command::Broadcast(BroadcastCommand::Abandon(AbandonBroadcast { id }))).await;
            assert!(futures::poll!(&mut waiting).is_pending());
            is_answered.then_some(true).ok_or("no reply")
        };
        assert_eq!(fixture.service.progress.abandon(id, "asked", proposal).await.is_ok(), is_answered);
        let error = waiting.await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_limit_abandons_only_broadcasts_that_have_not_begun() {
    let settings = config::BroadcastConfig { max_retries: 2, ..Default::default() };
    let fixture = Fixture::new(settings).await;
    let node = fixture.node().await;
    fixture.assign(&node, &[0]).await;
    let refused = fixture.broadcast(message(&[0, 1], "c")).await.unwrap_err();
    assert_eq!(streaming_code(&refused), Some(StreamingCode::Inner));
    assert!(refused.message().contains("was cancelled: no node owns by-dev-rootcoord-dml_1"), "{}", refused.message());
    assert!(fixture.tasks().is_empty() && fixture.wals.records().is_empty());
    // A broadcast that has begun is not abandoned.
    node.faults.drops_messages.store(true, Ordering::Relaxed);
    let pending = fixture.spawn_broadcast(message(&[0], "c"));
    wait_until("it has begun", || fixture.tasks().first().is_some_and(|row| row.begun)).await;
    fixture.assign(&fixture.node().await, &[0]).await;
    pending.await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn broadcasts_stop_waiting_for_a_hung_node_that_has_lost_its_channel() {
    const COLLECTIONS: usize = 4;
    let fixture = Fixture::new(config::BroadcastConfig::default()).await;
    let hung = fixture.node().await;
    hung.faults.opens_no_streams.store(true, Ordering::Relaxed);
    fixture.assign(&hung, &[0]).await;
    let pending =
        Vec::from_iter((0..COLLECTIONS).map(|name| fixture.spawn_broadcast(message(&[0], &name.to_string()))));
    let streams = || hung.faults.streams.load(Ordering::Relaxed);
    wait_until("all wait", || fixture.tasks().len() == COLLECTIONS && streams() == 1).await;
    fixture.assign(&fixture.node().await, &[0]).await;
    let all = futures::future::try_join_all(pending);
    let results = tokio::time::timeout(super::super::producer::OPEN_TIMEOUT / 2, all).await.unwrap().unwrap();
    assert!(results.iter().all(Result::is_ok), "{results:?}");
    assert_eq!(streams(), 1);
}
