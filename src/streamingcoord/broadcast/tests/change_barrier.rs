//! The reply to a catalog change waits until the change is in the WALs.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Instant;

use roost_cluster::call_error::CallError;
use roost_state_machine::error::Rejection;
use roost_state_machine::state::CreateCollection;
use roost_state_machine::state::streaming::broadcast::AnnounceCollections;
use roost_state_machine::state::testing::{alter, create_alias, create_collection, create_partition};

use super::*;
use crate::broadcast::CatalogBarrier;
use crate::broadcast::notice_limiter::{BATCH_BURST, BATCH_INTERVAL};

#[tokio::test(flavor = "multi_thread")]
async fn creations_return_once_all_wals_have_them() {
    let fixture = Fixture::new(config::BroadcastConfig::default()).await;
    let node = fixture.node().await;
    fixture.assign(&node, &(0..16).collect::<Vec<u16>>()).await;
    let barrier = CatalogBarrier::new(fixture.raft.clone(), fixture.service.progress.clone(), Arc::default());
    let metastore = fixture.service.metastore.clone();
    metastore.set_barrier(barrier);
    let create = CreateCollection { shards: 2, ..create_collection("", "c") };
    let id = metastore.propose(&fixture.call(), create).await.unwrap().collection_id;
    let row = {
        let view = fixture.raft.view().unwrap();
        view.collection_by_id(id).unwrap().unwrap()
    };
    assert!(
        row.vchannels.iter().all(|vchannel| fixture.wals.broadcast_ids(vchannel).len() == 1),
        "{:?}",
        fixture.wals.records()
    );
    assert_eq!(row.start_positions.len(), 2);
    // If the node ignores appends, the caller times out at its deadline and the change stays committed.
    node.faults.drops_messages.store(true, Ordering::Relaxed);
    let call = Call { deadline: Instant::now() + Duration::from_millis(600), ..fixture.call() };
    let error = metastore.propose(&call, create_partition("c", "p")).await.unwrap_err();
    assert!(is_unfinished(&error), "{error:?}");
    assert!(fixture.raft.view().unwrap().partition(id, "p").unwrap().is_some());
}

fn is_unfinished(error: &CallError) -> bool {
    matches!(error, CallError::Committed(Rejection::Unfinished { .. }))
}

impl Fixture {
    /// Returns a leader whose replies wait for the WALs, with a collection `c`, and its streaming node.
    async fn with_collection() -> (Fixture, StreamingNode) {
        let fixture = Fixture::new(config::BroadcastConfig::default()).await;
        let node = fixture.node().await;
        fixture.assign(&node, &(0..16).collect::<Vec<u16>>()).await;
        let barrier = CatalogBarrier::new(fixture.raft.clone(), fixture.service.progress.clone(), Arc::default());
        fixture.service.metastore.set_barrier(barrier);
        fixture.spawn_change(Command::CreateCollection(create_collection("", "c"))).await.unwrap().unwrap();
        (fixture, node)
    }

    fn spawn_change(&self, command: Command) -> JoinHandle<Result<Reply, CallError>> {
        let metastore = self.service.metastore.clone();
        let call = self.call();
        tokio::spawn(async move { metastore.propose(&call, command).await })
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_caller_waits_for_the_broadcast_that_replaces_its_own() {
    let (fixture, node) = Fixture::with_collection().await;
    node.faults.drops_messages.store(true, Ordering::Relaxed);
    let before = fixture.spawn_change(create_partition("c", "p"));
    wait_until("the first one is sent", || fixture.tasks().last().is_some_and(|task| task.is_pending() && task.begun))
        .await;
    let replaced = fixture.spawn_change(alter("c", &[("k", "v")], &[]));
    wait_until("the second one waits", || fixture.totals().pending == 2).await;
    let id = fixture.tasks().last().unwrap().id;
    let replacing = fixture.spawn_change(alter("c", &[("k", "w")], &[]));
    wait_until("it is replaced", || fixture.task(id).is_none()).await;
    fixture.assign(&fixture.node().await, &(0..16).collect::<Vec<u16>>()).await;
    replaced.await.unwrap().unwrap();
    assert_eq!(fixture.totals().pending, 0);
    before.await.unwrap().unwrap();
    replacing.await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deposed_leader_does_not_confirm_a_change_missing_from_the_wals() {
    let (mut fixture, node) = Fixture::with_collection().await;
    node.faults.drops_messages.store(true, Ordering::Relaxed);
    let call = fixture.call();
    let metastore = fixture.service.metastore.clone();
    let deposing = async {
        wait_until("it is committed", || fixture.totals().pending == 1).await;
        fixture.raft.follow(1, None);
    };
    let (answer, ()) = tokio::join!(metastore.propose(&call, alter("c", &[("k", "v")], &[])), deposing);
    assert!(matches!(answer, Err(CallError::Retry(_))), "{answer:?}");
    // On the next leader, the pre-proposal check fails because the first attempt was committed.
    fixture.lead(2);
    let call = Call { deadline: Instant::now() + Duration::from_millis(400), ..call };
    let error = metastore.reject::<Reply>(&call, Rejection::invalid("it exists")).await.unwrap_err();
    assert!(is_unfinished(&error), "{error:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_notices_are_sent_together_and_in_order() {
    let (mut fixture, node) = Fixture::with_collection().await;
    // The node never responds, so sending notices one at a time would stall at the first.
    node.faults.hangs.store(true, Ordering::Relaxed);
    for number in 0..50 {
        fixture.spawn_change(create_alias("", &format!("a{number}"), "c")).await.unwrap().unwrap();
    }
    fixture.lead(2);
    let control = message::control_channel(&pchannel(0));
    wait_until("all are in the log", || BTreeSet::from_iter(fixture.wals.broadcast_ids(&control)).len() == 50).await;
    fixture.assign(&fixture.node().await, &[0]).await;
    wait_until("all are delivered", || fixture.totals().pending == 0).await;
    let mut ids = fixture.wals.broadcast_ids(&control);
    let mut seen = BTreeSet::new();
    ids.retain(|id| seen.insert(*id));
    assert!(ids.len() == 50 && ids.is_sorted(), "{ids:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_notice_after_a_burst_is_held_back_and_then_sent() {
    let (fixture, _node) = Fixture::with_collection().await;
    let began = Instant::now();
    for number in 0..=BATCH_BURST {
        fixture.propose(create_alias("", &format!("a{number}"), "c")).await;
        wait_until("it is delivered", || fixture.totals().pending == 0).await;
    }
    assert!(began.elapsed() >= BATCH_INTERVAL);
}

#[tokio::test(flavor = "multi_thread")]
async fn callers_wait_behind_a_long_queue_of_notices() {
    let (fixture, node) = Fixture::with_collection().await;
    node.faults.drops_messages.store(true, Ordering::Relaxed);
    for number in 0..100 {
        fixture.propose(create_alias("", &format!("a{number}"), "c")).await;
    }
    wait_until("the leader knows them", || *fixture.service.progress.queued_notices().borrow() == 100).await;
    let began = Instant::now();
    fixture.spawn_change(create_alias("", "last", "c")).await.unwrap().unwrap();
    assert!(began.elapsed() >= Duration::from_secs(1));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_creation_waits_for_a_first_streaming_node_that_has_no_channel_yet() {
    let fixture = Fixture::new(config::BroadcastConfig::default()).await;
    let node = fixture.node().await;
    let barrier = CatalogBarrier::new(fixture.raft.clone(), fixture.service.progress.clone(), Arc::default());
    let metastore = fixture.service.metastore.clone();
    metastore.set_barrier(barrier);
    let row = || {
        let view = fixture.raft.view().unwrap();
        view.collection(view.database("default").unwrap()?.id, "c").unwrap()
    };
    let creating = async {
        metastore.propose(&fixture.call(), create_collection("", "c")).await.unwrap();
        let row = row().unwrap();
        assert_eq!(row.start_positions.len(), row.vchannels.len());
    };
    let announcing = async {
        wait_until("the collection is committed", || row().is_some()).await;
        fixture.assign(&node, &(0..16).collect::<Vec<u16>>()).await;
        let announce = BroadcastCommand::Announce(AnnounceCollections { ids: vec![row().unwrap().id], is_all: true });
        fixture.propose(Command::Broadcast(announce)).await;
    };
    tokio::join!(creating, announcing);
}
