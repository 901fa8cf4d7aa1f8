//! Changes of the catalogue are answered once the logs have them.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Instant;

use roost_core::cluster::call_error::CallError;
use roost_core::cluster::metastore::reply;
use roost_core::error::Rejection;
use roost_core::state::CreateCollection;
use roost_core::state::testing::{alter, create_alias, create_collection, create_partition};

use super::*;
use crate::broadcast::CatalogBarrier;

#[tokio::test(flavor = "multi_thread")]
async fn created_objects_are_confirmed_once_all_logs_have_them() {
    let world = World::new(config::Broadcast::default()).await;
    let node = world.node().await;
    world.assign(&node, &(0..16).collect::<Vec<u16>>()).await;
    let barrier = CatalogBarrier::new(world.replica.clone(), world.service.board.clone(), Arc::default());
    let metastore = world.service.metastore.clone();
    metastore.set_barrier(barrier);
    let create = CreateCollection { shards: 2, ..create_collection("", "c") };
    let created = reply!(Reply::CollectionCreated { collection_id, .. } => collection_id);
    let id = metastore.propose(&world.call(), Command::CreateCollection(create), created).await.unwrap();
    let row = {
        let view = world.replica.view().unwrap();
        view.collection_by_id(id).unwrap().unwrap()
    };
    assert!(row.vchannels.iter().all(|vchannel| world.logs.of(vchannel).len() == 1), "{:?}", world.logs.records());
    assert_eq!(row.start_positions.len(), 2);
    // Callers do not wait beyond their deadline for a node that takes no appends, and the change remains.
    node.switches.deaf.store(true, Ordering::Relaxed);
    let call = Call { deadline: Instant::now() + Duration::from_millis(600), ..world.call() };
    let error = metastore.propose(&call, create_partition("c", "p"), Ok).await.unwrap_err();
    assert!(is_unfinished(&error), "{error:?}");
    assert!(world.replica.view().unwrap().partition(id, "p").unwrap().is_some());
}

fn is_unfinished(error: &CallError) -> bool {
    matches!(error, CallError::Committed(Rejection::Unfinished { .. }))
}

impl World {
    /// Returns a leader whose answers wait for the logs, with a collection `c`, and its node.
    async fn with_collection() -> (World, StreamingNode) {
        let world = World::new(config::Broadcast::default()).await;
        world.replica.raise_apply_version(11);
        let node = world.node().await;
        world.assign(&node, &(0..16).collect::<Vec<u16>>()).await;
        let barrier = CatalogBarrier::new(world.replica.clone(), world.service.board.clone(), Arc::default());
        world.service.metastore.set_barrier(barrier);
        world.change(Command::CreateCollection(create_collection("", "c"))).await.unwrap().unwrap();
        (world, node)
    }

    fn change(&self, command: Command) -> JoinHandle<Result<Reply, CallError>> {
        let metastore = self.service.metastore.clone();
        let call = self.call();
        tokio::spawn(async move { metastore.propose(&call, command, Ok).await })
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_caller_waits_for_the_broadcast_that_replaces_its_own() {
    let (world, node) = World::with_collection().await;
    node.switches.deaf.store(true, Ordering::Relaxed);
    let before = world.change(create_partition("c", "p"));
    soon("the first one is sent", || world.tasks().last().is_some_and(|task| task.is_pending() && task.begun)).await;
    let replaced = world.change(alter("c", &[("k", "v")], &[]));
    soon("the second one waits", || world.totals().pending == 2).await;
    let id = world.tasks().last().unwrap().id;
    let replacing = world.change(alter("c", &[("k", "w")], &[]));
    soon("it is replaced", || world.task(id).is_none()).await;
    world.assign(&world.node().await, &(0..16).collect::<Vec<u16>>()).await;
    replaced.await.unwrap().unwrap();
    assert_eq!(world.totals().pending, 0);
    before.await.unwrap().unwrap();
    replacing.await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deposed_leader_does_not_answer_for_a_change_that_the_logs_lack() {
    let (mut world, node) = World::with_collection().await;
    node.switches.deaf.store(true, Ordering::Relaxed);
    let call = world.call();
    let metastore = world.service.metastore.clone();
    let deposing = async {
        soon("it is committed", || world.totals().pending == 1).await;
        world.replica.follow(1, None);
    };
    let (answer, ()) = tokio::join!(metastore.propose(&call, alter("c", &[("k", "v")], &[]), Ok), deposing);
    assert!(matches!(answer, Err(CallError::Retry(_))), "{answer:?}");
    // At the next leader, a check before the log fails because of the first copy.
    world.lead(2);
    let call = Call { deadline: Instant::now() + Duration::from_millis(400), ..call };
    let error = metastore.refuse(&call, Rejection::invalid("it exists"), Ok).await.unwrap_err();
    assert!(is_unfinished(&error), "{error:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_notices_are_sent_together_and_in_order() {
    let (mut world, node) = World::with_collection().await;
    // The node answers nothing, so one notice at a time would stop at the first.
    node.switches.hangs.store(true, Ordering::Relaxed);
    for number in 0..50 {
        world.change(create_alias("", &format!("a{number}"), "c")).await.unwrap().unwrap();
    }
    world.lead(2);
    let control = message::control_channel(&pchannel(0));
    soon("all are in the log", || BTreeSet::from_iter(world.logs.of(&control)).len() == 50).await;
    world.assign(&world.node().await, &[0]).await;
    soon("all are delivered", || world.totals().pending == 0).await;
    let mut ids = world.logs.of(&control);
    let mut seen = BTreeSet::new();
    ids.retain(|id| seen.insert(*id));
    assert!(ids.len() == 50 && ids.is_sorted(), "{ids:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn callers_wait_behind_a_long_queue_of_notices() {
    let (world, node) = World::with_collection().await;
    node.switches.deaf.store(true, Ordering::Relaxed);
    for number in 0..100 {
        world.propose(create_alias("", &format!("a{number}"), "c")).await;
    }
    soon("the leader knows them", || *world.service.board.queued_notices().borrow() == 100).await;
    let began = Instant::now();
    world.change(create_alias("", "last", "c")).await.unwrap().unwrap();
    assert!(began.elapsed() >= Duration::from_secs(1));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_creation_waits_for_a_first_streaming_node_that_has_no_channel_yet() {
    let world = World::new(config::Broadcast::default()).await;
    world.replica.raise_apply_version(9);
    let node = world.node().await;
    let barrier = CatalogBarrier::new(world.replica.clone(), world.service.board.clone(), Arc::default());
    let metastore = world.service.metastore.clone();
    metastore.set_barrier(barrier);
    let row = || {
        let view = world.replica.view().unwrap();
        view.collection(view.database("default").unwrap()?.id, "c").unwrap()
    };
    let creating = async {
        let created = reply!(Reply::CollectionCreated { collection_id, .. } => collection_id);
        let create = Command::CreateCollection(create_collection("", "c"));
        metastore.propose(&world.call(), create, created).await.unwrap();
        let row = row().unwrap();
        assert_eq!(row.start_positions.len(), row.vchannels.len());
    };
    let announcing = async {
        soon("the collection is committed", || row().is_some()).await;
        world.assign(&node, &(0..16).collect::<Vec<u16>>()).await;
        let announce = BroadcastCommand::Announce { ids: vec![row().unwrap().id], is_all: true };
        world.propose(Command::Broadcast(announce)).await;
    };
    tokio::join!(creating, announcing);
}
