//! A troubled replica holds up no other, and a load that cannot advance ends with its cause.

use std::time::Duration;

use roost_core::pb::common::SegmentLevel;
use roost_core::pb::query::ReleasePartitionsRequest;
use roost_core::state::testing::{TS, create_partition, load_of};
use roost_core::state::*;

use super::bench::{Bench, until};
use super::calls::{ask, call};

const NAME: &str = "books";
const TIMEOUT: Duration = Duration::from_secs(1);

impl Bench {
    /// Starts a second streaming node, and loads one segment of 10 rows twice.
    async fn load_two_replicas(&mut self) {
        self.start(4, true).await;
        self.placed().await;
        self.flush(1001, 10);
        let load = LoadCollection { replicas: vec![DEFAULT_GROUP.into(); 2], ..load_of(self.collection.id) };
        self.run(Command::Load(LoadCommand::Collection(load))).await;
    }

    /// Returns the rows that each delegator finds, also one that only a proxy with old shard leaders asks.
    fn answers(&self) -> Vec<i64> {
        [1, 4].into_iter().filter_map(|node| Some(self.nodes.search(node, &self.vchannel())?.0)).collect()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn partitions_come_and_go_while_a_replica_has_no_query_node() {
    let mut bench = Bench::new().await;
    bench.load_two_replicas().await;
    until("both replicas search", || bench.is_loaded() && bench.answers() == [10, 10]).await;
    bench.kill(3);
    bench.run(create_partition(NAME, "new")).await;
    let (collection_id, new) = (bench.collection.id, bench.partition("new"));
    bench.querycoord.wait_for_partition(&call(Duration::from_secs(20)), collection_id, new).await.unwrap();
    assert!(bench.is_loaded());
    bench.flush_into("new", SegmentLevel::L1, 1002, 5);
    let partition_i_ds = vec![bench.partition(DEFAULT_PARTITION)];
    let release = ReleasePartitionsRequest { collection_id, partition_i_ds, ..Default::default() };
    bench.querycoord.release_partitions_by_id(&ask(release)).await.unwrap();
    until("one replica searches the new rows", || bench.answers() == [5]).await;
    bench.start(5, false).await;
    until("both search again", || bench.answers() == [5, 5]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn partitions_are_created_while_a_replica_loads_its_data_again() {
    let mut bench = Bench::new().await;
    bench.load_two_replicas().await;
    until("both replicas search", || bench.is_loaded() && bench.answers() == [10, 10]).await;
    bench.kill(3);
    bench.nodes.stalled.lock().insert(5);
    bench.start(5, false).await;
    until("the new node loads", || bench.nodes.load_requests.lock().iter().any(|one| one.dst_node_id == 5)).await;
    for name in ["first", "second"] {
        bench.run(create_partition(NAME, name)).await;
        let (collection_id, new) = (bench.collection.id, bench.partition(name));
        bench.querycoord.wait_for_partition(&call(Duration::from_secs(20)), collection_id, new).await.unwrap();
    }
    bench.flush_into("second", SegmentLevel::L1, 1002, 5);
    bench.nodes.stalled.lock().clear();
    until("both search all rows", || bench.answers() == [15, 15]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_has_never_searched_gives_up_a_released_partition() {
    let mut bench = Bench::new().await;
    bench.run(create_partition(NAME, "large")).await;
    bench.flush_into("large", SegmentLevel::L1, 1002, 5);
    bench.nodes.too_large_for.lock().insert((3, 1002));
    bench.load_two_replicas().await;
    until("one replica searches", || bench.is_loaded() && bench.answers() == [15]).await;
    let (collection_id, partition_i_ds) = (bench.collection.id, vec![bench.partition(DEFAULT_PARTITION)]);
    let copies = || bench.querycoord.serving.board.of(collection_id).copies_of(1001).count();
    until("both have the small segment", || copies() == 2).await;
    let release = ReleasePartitionsRequest { collection_id, partition_i_ds, ..Default::default() };
    bench.querycoord.release_partitions_by_id(&ask(release)).await.unwrap();
    assert_eq!((bench.answers(), copies()), (vec![5], 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_truncation_does_not_wait_for_a_replica_without_a_query_node() {
    let mut bench = Bench::new().await;
    bench.load_two_replicas().await;
    until("both replicas search", || bench.is_loaded() && bench.answers() == [10, 10]).await;
    bench.kill(3);
    bench.forget(1001);
    bench.flush(1002, 5);
    bench.querycoord.wait_for_truncation(&call(Duration::from_secs(20)), bench.collection.id).await.unwrap();
    assert_eq!(bench.answers(), [5]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_load_that_one_replica_searches_is_completed_without_the_other() {
    let mut bench = Bench::giving_up_after(TIMEOUT).await;
    bench.nodes.stalled.lock().insert(3);
    bench.load_two_replicas().await;
    until("loaded", || bench.is_loaded()).await;
    assert_eq!(bench.answers(), [10]);
    bench.nodes.stalled.lock().clear();
    until("both search", || bench.answers() == [10, 10]).await;
}

/// Regression: a partition was released, because its time was before that of the load.
#[tokio::test(flavor = "multi_thread")]
async fn a_partition_that_nobody_has_requested_is_never_given_up() {
    let bench = Bench::loaded_with(1001).await;
    bench.configure(|query| query.load_timeout_ms = 100);
    let held = bench.nodes.syncs.lock().await;
    bench.nodes.broken.lock().insert(1002);
    bench.run(create_partition(NAME, "new")).await;
    bench.flush_into("new", SegmentLevel::L1, 1002, 5);
    let again = LoadCollection { replicas: vec![DEFAULT_GROUP.into()], ts: TS + 1, ..load_of(bench.collection.id) };
    bench.run(Command::Load(LoadCommand::Collection(again))).await;
    let attempts = || bench.nodes.load_requests.lock().iter().filter(|one| one.infos[0].segment_id == 1002).count();
    until("the timeout has passed", || attempts() >= 4).await;
    assert!(bench.is_loaded());
    bench.nodes.broken.lock().clear();
    drop(held);
    until("all rows", || bench.search() == Some(15)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_load_beyond_the_backlog_that_does_not_fit_is_given_up_for_lack_of_memory() {
    let mut bench = Bench::giving_up_after(TIMEOUT).await;
    bench.kill(3);
    // Each round then plans more loads than the queue takes.
    bench.configure(|query| query.exhausted_pause_ms = 200);
    bench.nodes.huge.lock().extend(10_000..12_100);
    (10_000..12_100).for_each(|id| bench.flush(id, 1));
    bench.load().await;
    until("it is given up", || bench.view(|view| view.load(bench.collection.id).unwrap().is_none())).await;
    assert!(bench.progress(&[]).await.unwrap_err().contains("memory"));
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_without_memory_are_named_as_the_cause() {
    let bench = Bench::loaded_with(1001).await;
    bench.nodes.huge.lock().insert(1002);
    bench.flush(1002, 5);
    let names_memory = async || {
        let failure = bench.querycoord.served().await.unwrap().0.remove(&bench.collection.id).unwrap().failure;
        failure.is_some_and(|why| why.contains("lacks the memory"))
    };
    assert!(roost_core::testing::holds_soon(names_memory).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_busy_delegator_gets_a_longer_deadline_that_the_log_has_first() {
    let bench = Bench::loaded_with(1001).await;
    bench.replica.raise_apply_version(SLOW_SWITCHES_SINCE);
    *bench.nodes.slowness.lock() = Duration::from_millis(1600);
    bench.flush(1002, 5);
    until("it is recorded", || bench.view(|view| view.serving(bench.collection.id).unwrap().has_slow_switches)).await;
    until("all rows", || bench.search() == Some(15)).await;
}
