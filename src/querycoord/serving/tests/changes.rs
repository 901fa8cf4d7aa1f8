//! Tests of changes that the WAL does not carry, while newer segments cannot be loaded.

use std::time::Duration;

use roost_state_machine::pb::common::SegmentLevel;
use roost_state_machine::pb::milvus::LoadPartitionsRequest;
use roost_state_machine::state::testing::{create_partition, drop_partition};
use roost_state_machine::state::*;

use super::calls::{call, context};
use super::fixture::{Fixture, until};

const NAME: &str = "books";

#[tokio::test(flavor = "multi_thread")]
async fn partitions_come_and_go_without_losing_the_progress_of_a_longer_load() {
    let fixture = Fixture::with_partition().await;
    let collection_id = fixture.collection.id;
    fixture.nodes.slow.lock().insert(1003);
    fixture.flush(1003, 100);
    fixture.flush(1004, 1000);
    let cache = &fixture.querycoord.serving.cache;
    fixture.querycoord.refresh(&call(Duration::from_secs(20)), collection_id).await.unwrap();
    until("one segment is loaded", || cache.dist(collection_id).copies_of(1004).count() == 1).await;

    fixture.querycoord.release_partitions_by_id(&context(fixture.release_request())).await.unwrap();
    assert_eq!(fixture.search(), Some(10));
    fixture.run(create_partition(NAME, "new")).await;
    let new = fixture.partition("new");
    fixture.querycoord.wait_for_partition(&call(Duration::from_secs(20)), collection_id, new).await.unwrap();
    let partitions = vec![fixture.partition(DEFAULT_PARTITION), new];
    assert_eq!(fixture.nodes.search(1, &fixture.vchannel()), Some((10, partitions)));
    assert!(!cache.is_refreshed(collection_id));

    fixture.nodes.slow.lock().clear();
    until("all rows", || fixture.search() == Some(1110) && cache.is_refreshed(collection_id)).await;
    assert_eq!(fixture.nodes.load_requests.lock().iter().filter(|load| load.infos[0].segment_id == 1004).count(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_release_overtakes_the_load_of_another_partition_and_does_not_complete_it() {
    let fixture = Fixture::with_partition().await;
    fixture.raft.raise_apply_version(13);
    let collection_id = fixture.collection.id;
    // The partition returns before any delegator was told of its release.
    let held = fixture.nodes.syncs.lock().await;
    fixture.run(create_partition(NAME, "large")).await;
    let large = fixture.partition("large");
    let is_wanted = || fixture.querycoord.serving.cache.target(collection_id).unwrap().has_partition(large);
    until("it is wanted", is_wanted).await;
    let release = ReleasePartitions { collection_id, partitions: vec![large], ts: u64::MAX };
    fixture.run(Command::Load(LoadCommand::ReleasePartitions(release))).await;
    until("it is not wanted", || !is_wanted()).await;
    fixture.nodes.slow.lock().insert(1003);
    fixture.flush_into("large", SegmentLevel::L1, 1003, 100);
    let partition_names = vec!["large".to_owned()];
    let load = LoadPartitionsRequest { collection_name: NAME.into(), partition_names, ..Default::default() };
    fixture.querycoord.load_partitions(&context(load)).await.unwrap();
    until("it is wanted again", is_wanted).await;
    drop(held);
    until("its load runs", || fixture.was_requested(1003)).await;

    fixture.querycoord.release_partitions_by_id(&context(fixture.release_request())).await.unwrap();
    assert_eq!(fixture.search(), Some(10));
    assert!(!fixture.is_loaded());
    fixture.nodes.slow.lock().clear();
    until("loaded", || fixture.is_loaded()).await;
    assert_eq!(fixture.search(), Some(110));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partition_is_dropped_only_when_no_published_delegator_searches_it() {
    let fixture = Fixture::with_partition().await;
    fixture.raft.raise_apply_version(13);
    let held = fixture.nodes.syncs.lock().await;
    let collection_id = fixture.collection.id;
    let release = ReleasePartitions { collection_id, partitions: vec![fixture.partition("part")], ts: u64::MAX };
    fixture.run(Command::Load(LoadCommand::ReleasePartitions(release))).await;
    let refusal = format!("{:?}", fixture.try_run(drop_partition(NAME, "part")).await);
    assert!(refusal.contains("is still searched"), "{refusal}");
    drop(held);
    until("it is confirmed", || fixture.view(|view| view.serving(collection_id).unwrap().unserved_releases.is_empty()))
        .await;
    assert_eq!(fixture.search(), Some(10));
    assert!(matches!(fixture.run(drop_partition(NAME, "part")).await, Reply::PartitionDropped { .. }));
}
