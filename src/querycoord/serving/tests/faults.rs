//! Tests that an unhealthy replica blocks no other, and that a stalled load fails with its cause.

use std::time::Duration;

use roost_state_machine::pb::common::SegmentLevel;
use roost_state_machine::pb::query::ReleasePartitionsRequest;
use roost_state_machine::state::testing::{TS, create_partition, load_command};
use roost_state_machine::state::*;

use super::calls::{call, context};
use super::fixture::{Fixture, until};

const NAME: &str = "books";
const TIMEOUT: Duration = Duration::from_secs(1);

impl Fixture {
    /// Starts a second streaming node, and loads one segment of 10 rows into two replicas.
    async fn load_two_replicas(&mut self) {
        self.start(4, true).await;
        self.wait_for_placement().await;
        self.flush(1001, 10);
        let load = LoadCollection { replicas: vec![DEFAULT_GROUP.into(); 2], ..load_command(self.collection.id) };
        self.run(Command::Load(LoadCommand::Collection(load))).await;
    }

    /// Returns the rows that each delegator finds, including delegators that only a stale proxy would query.
    fn search_all(&self) -> Vec<i64> {
        [1, 4].into_iter().filter_map(|node| Some(self.nodes.search(node, &self.vchannel())?.0)).collect()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn partitions_come_and_go_while_a_replica_has_no_query_node() {
    let mut fixture = Fixture::new().await;
    fixture.load_two_replicas().await;
    until("both replicas search", || fixture.is_loaded() && fixture.search_all() == [10, 10]).await;
    fixture.kill(3);
    fixture.run(create_partition(NAME, "new")).await;
    let collection_id = fixture.collection.id;
    let new = fixture.partition("new");
    fixture.querycoord.wait_for_partition(&call(Duration::from_secs(20)), collection_id, new).await.unwrap();
    assert!(fixture.is_loaded());
    fixture.flush_into("new", SegmentLevel::L1, 1002, 5);
    let partition_i_ds = vec![fixture.partition(DEFAULT_PARTITION)];
    let release = ReleasePartitionsRequest { collection_id, partition_i_ds, ..Default::default() };
    fixture.querycoord.release_partitions_by_id(&context(release)).await.unwrap();
    until("one replica searches the new rows", || fixture.search_all() == [5]).await;
    fixture.start(5, false).await;
    until("both search again", || fixture.search_all() == [5, 5]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn partitions_are_created_while_a_replica_loads_its_data_again() {
    let mut fixture = Fixture::new().await;
    fixture.load_two_replicas().await;
    until("both replicas search", || fixture.is_loaded() && fixture.search_all() == [10, 10]).await;
    fixture.kill(3);
    fixture.nodes.stalled.lock().insert(5);
    fixture.start(5, false).await;
    until("the new node loads", || fixture.nodes.load_requests.lock().iter().any(|req| req.dst_node_id == 5)).await;
    for name in ["first", "second"] {
        fixture.run(create_partition(NAME, name)).await;
        let collection_id = fixture.collection.id;
        let new = fixture.partition(name);
        fixture.querycoord.wait_for_partition(&call(Duration::from_secs(20)), collection_id, new).await.unwrap();
    }
    fixture.flush_into("second", SegmentLevel::L1, 1002, 5);
    fixture.nodes.stalled.lock().clear();
    until("both search all rows", || fixture.search_all() == [15, 15]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_has_never_searched_gives_up_a_released_partition() {
    let mut fixture = Fixture::new().await;
    fixture.run(create_partition(NAME, "large")).await;
    fixture.flush_into("large", SegmentLevel::L1, 1002, 5);
    fixture.nodes.too_large_for.lock().insert((3, 1002));
    fixture.load_two_replicas().await;
    until("one replica searches", || fixture.is_loaded() && fixture.search_all() == [15]).await;
    let collection_id = fixture.collection.id;
    let partition_i_ds = vec![fixture.partition(DEFAULT_PARTITION)];
    let copies = || fixture.querycoord.serving.cache.dist(collection_id).copies_of(1001).count();
    until("both have the small segment", || copies() == 2).await;
    let release = ReleasePartitionsRequest { collection_id, partition_i_ds, ..Default::default() };
    fixture.querycoord.release_partitions_by_id(&context(release)).await.unwrap();
    assert_eq!((fixture.search_all(), copies()), (vec![5], 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_truncation_does_not_wait_for_a_replica_without_a_query_node() {
    let mut fixture = Fixture::new().await;
    fixture.load_two_replicas().await;
    until("both replicas search", || fixture.is_loaded() && fixture.search_all() == [10, 10]).await;
    fixture.kill(3);
    fixture.drop_silently(1001);
    fixture.flush(1002, 5);
    fixture.querycoord.wait_for_truncation(&call(Duration::from_secs(20)), fixture.collection.id).await.unwrap();
    assert_eq!(fixture.search_all(), [5]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_load_that_one_replica_searches_is_completed_without_the_other() {
    let mut fixture = Fixture::with_load_timeout(TIMEOUT).await;
    fixture.nodes.stalled.lock().insert(3);
    fixture.load_two_replicas().await;
    until("loaded", || fixture.is_loaded()).await;
    assert_eq!(fixture.search_all(), [10]);
    fixture.nodes.stalled.lock().clear();
    until("both search", || fixture.search_all() == [10, 10]).await;
}

/// Regression: a partition was released on a load timeout merely because it was created before the load.
#[tokio::test(flavor = "multi_thread")]
async fn a_partition_that_nobody_has_requested_is_never_given_up() {
    let fixture = Fixture::loaded_with(1001).await;
    fixture.configure(|query| query.load_timeout_ms = 100);
    let held = fixture.nodes.syncs.lock().await;
    fixture.nodes.broken.lock().insert(1002);
    fixture.run(create_partition(NAME, "new")).await;
    fixture.flush_into("new", SegmentLevel::L1, 1002, 5);
    let again =
        LoadCollection { replicas: vec![DEFAULT_GROUP.into()], ts: TS + 1, ..load_command(fixture.collection.id) };
    fixture.run(Command::Load(LoadCommand::Collection(again))).await;
    let attempts = || fixture.nodes.load_requests.lock().iter().filter(|req| req.infos[0].segment_id == 1002).count();
    until("the timeout has passed", || attempts() >= 4).await;
    assert!(fixture.is_loaded());
    fixture.nodes.broken.lock().clear();
    drop(held);
    until("all rows", || fixture.search() == Some(15)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_load_beyond_the_backlog_that_does_not_fit_is_given_up_for_lack_of_memory() {
    let mut fixture = Fixture::with_load_timeout(TIMEOUT).await;
    fixture.kill(3);
    // Each round then plans more loads than the queue takes.
    fixture.configure(|query| query.exhausted_pause_ms = 200);
    fixture.nodes.huge.lock().extend(10_000..12_100);
    for id in 10_000..12_100 {
        fixture.flush(id, 1);
    }
    fixture.load().await;
    until("it is given up", || fixture.view(|view| view.load(fixture.collection.id).unwrap().is_none())).await;
    assert!(fixture.progress(&[]).await.unwrap_err().contains("memory"));
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_without_memory_are_named_as_the_cause() {
    let fixture = Fixture::loaded_with(1001).await;
    fixture.nodes.huge.lock().insert(1002);
    fixture.flush(1002, 5);
    let names_memory = async || {
        let failure =
            fixture.querycoord.collection_health().await.unwrap().0.remove(&fixture.collection.id).unwrap().failure;
        failure.is_some_and(|reason| reason.contains("lacks the memory"))
    };
    assert!(roost_cluster::testing::eventually(names_memory).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_busy_delegator_gets_a_longer_deadline_once_that_is_committed() {
    let fixture = Fixture::loaded_with(1001).await;
    *fixture.nodes.latency.lock() = Duration::from_millis(1600);
    fixture.flush(1002, 5);
    until("it is recorded", || fixture.view(|view| view.serving(fixture.collection.id).unwrap().has_slow_switches))
        .await;
    until("all rows", || fixture.search() == Some(15)).await;
}
