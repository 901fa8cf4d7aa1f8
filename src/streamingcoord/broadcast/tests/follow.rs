//! Changes of the catalogue are answered once the logs have them.

use std::time::Instant;

use roost_core::cluster::metastore::reply;
use roost_core::state::CreateCollection;
use roost_core::state::testing::{create_collection, create_partition};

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
    node.switches.deaf.store(true, std::sync::atomic::Ordering::Relaxed);
    let call = Call { deadline: Instant::now() + Duration::from_millis(600), ..world.call() };
    let partition = reply!(Reply::PartitionCreated { partition_id, .. } => partition_id);
    metastore.propose(&call, create_partition("c", "p"), partition).await.unwrap();
    assert!(Instant::now() < call.deadline);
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
