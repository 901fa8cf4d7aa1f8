//! Segments that change faster than they load, and what calls report meanwhile.

use std::time::Duration;

use roost_core::pb::common::{LoadState, SegmentLevel};
use roost_core::pb::milvus::{GetLoadStateRequest, LoadCollectionRequest, LoadPartitionsRequest};
use roost_core::pb::query::{GetQueryNodeDistributionRequest, ReleaseCollectionRequest, ReleasePartitionsRequest};
use roost_core::rpc::handler::CallContext;
use roost_core::state::testing::{TS, create_partition, load_of};
use roost_core::state::*;

use super::bench::{Bench, until};
use super::calls::{ask, call};

const NAME: &str = "books";

/// Returns a call that gives up soon.
fn briefly<T>(message: T) -> CallContext<T> {
    let mut asked = ask(message);
    asked.call = call(Duration::from_secs(1));
    asked
}

impl Bench {
    pub fn was_ordered(&self, segment: i64) -> bool {
        self.nodes.load_requests.lock().iter().any(|request| request.infos[0].segment_id == segment)
    }

    /// Waits until the leader has read the segments after all earlier changes, and has made a plan.
    async fn checked(&self) -> crate::CollectionHealth {
        let health = async || self.querycoord.served().await.unwrap().0.remove(&self.collection.id).unwrap();
        let before = health().await.time_ms;
        loop {
            tokio::time::sleep(Duration::from_millis(5)).await;
            let health = health().await;
            // A read may rest for half a second.
            if health.time_ms > before + 600 {
                return health;
            }
        }
    }

    /// Returns a loaded collection with 10 rows in the default partition, and 5 in `part`.
    async fn with_partition() -> Self {
        let bench = Bench::new().await;
        bench.placed().await;
        bench.run(create_partition(NAME, "part")).await;
        bench.flush(1001, 10);
        bench.flush_into("part", SegmentLevel::L1, 1002, 5);
        bench.load().await;
        until("loaded", || bench.is_loaded() && bench.search() == Some(15)).await;
        bench
    }

    fn release_of_part(&self) -> ReleasePartitionsRequest {
        let partition_i_ds = vec![self.partition("part")];
        ReleasePartitionsRequest { collection_id: self.collection.id, partition_i_ds, ..Default::default() }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_target_is_finished_although_a_newer_segment_is_always_loading() {
    let bench = Bench::loaded_with(1001).await;
    bench.nodes.slow.lock().extend(1002..=1004);
    bench.forget(1001);
    bench.flush(1002, 100);
    for (segment, rows) in [(1002, 100), (1003, 101)] {
        until("its load runs", || bench.was_ordered(segment)).await;
        bench.flush(segment + 1, 1);
        assert!(bench.checked().await.lag > Duration::ZERO);
        bench.nodes.slow.lock().remove(&segment);
        until("searches move on", || bench.search() == Some(rows)).await;
    }
    assert_eq!(bench.nodes.has(2) + bench.nodes.has(3), 2, "the replaced segment is released");
    bench.nodes.slow.lock().clear();
    let board = &bench.querycoord.serving.board;
    until("all rows", || bench.search() == Some(102) && board.is_settled(bench.collection.id)).await;
    assert_eq!(bench.querycoord.served().await.unwrap().0[&bench.collection.id].lag, Duration::ZERO);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_target_that_cannot_be_loaded_gives_way() {
    let bench = Bench::loaded_with(1001).await;
    bench.nodes.broken.lock().insert(1002);
    bench.flush(1002, 5);
    until("its load fails", || bench.was_ordered(1002)).await;
    bench.forget(1002);
    bench.flush(1003, 7);
    until("its successor is searched", || bench.search() == Some(17)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partition_is_not_loaded_while_a_delegator_may_lack_it() {
    let bench = Bench::with_partition().await;
    // The delegator has got the target without the partition, and has not reported that.
    let held = bench.nodes.syncs.lock().await;
    bench.asked();
    let refusal = bench.querycoord.release_partitions_by_id(&briefly(bench.release_of_part())).await.unwrap_err();
    assert!(refusal.to_string().contains("the release continues"), "{refusal}");
    until("the switch is sent", || bench.nodes.asked.lock().iter().any(|call| call == "1 sync")).await;
    bench.nodes.slow.lock().insert(1003);
    bench.flush(1003, 1);
    let partition_names = vec!["part".to_owned()];
    let load = LoadPartitionsRequest { collection_name: NAME.into(), partition_names, ..Default::default() };
    bench.querycoord.load_partitions(&ask(load)).await.unwrap();
    drop(held);
    until("the partition is missing", || bench.search() == Some(10)).await;
    bench.checked().await;
    assert!(bench.progress(&["part"]).await.unwrap().0 < 100 && !bench.is_loaded());
    bench.nodes.slow.lock().clear();
    until("loaded", || bench.is_loaded()).await;
    assert_eq!(bench.search(), Some(16));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_release_succeeds_only_when_the_nodes_have_released() {
    let bench = Bench::with_partition().await;
    bench.querycoord.release_partitions_by_id(&ask(bench.release_of_part())).await.unwrap();
    assert_eq!((bench.search(), bench.nodes.has(2) + bench.nodes.has(3)), (Some(10), 1));
    bench.nodes.slow.lock().insert(1003);
    bench.flush(1003, 1);
    until("a load runs", || bench.was_ordered(1003)).await;
    let again = bench.querycoord.release_partitions_by_id(&briefly(bench.release_of_part())).await;
    again.expect("other partitions do not concern it");
    bench.nodes.slow.lock().clear();

    let held = bench.nodes.unwatches.lock().await;
    let release = ReleaseCollectionRequest { collection_id: bench.collection.id, ..Default::default() };
    let refusal = bench.querycoord.release_collection_by_id(&briefly(release.clone())).await.unwrap_err();
    assert!(refusal.to_string().contains("query nodes still have"), "{refusal}");
    drop(held);
    bench.querycoord.release_collection_by_id(&ask(release)).await.unwrap();
    assert_eq!((1..=3).map(|node| bench.nodes.has(node)).sum::<usize>(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_load_that_adds_a_replica_is_complete_when_that_answers() {
    let mut bench = Bench::loaded_with(1001).await;
    bench.start(4, true).await;
    bench.placed().await;
    let held = bench.nodes.syncs.lock().await;
    let load = LoadCollection { replicas: vec![DEFAULT_GROUP.into(); 2], ts: TS + 1, ..load_of(bench.collection.id) };
    bench.run(Command::Load(LoadCommand::Collection(load))).await;
    bench.checked().await;
    assert_eq!(bench.progress(&[]).await, Ok((99, 100)));
    let request = GetLoadStateRequest { collection_name: NAME.into(), ..Default::default() };
    assert_eq!(bench.querycoord.load_state(&ask(request)).await.unwrap().state(), LoadState::Loaded);
    drop(held);
    until("loaded", || bench.is_loaded()).await;
    assert_eq!(bench.nodes.search(4, &bench.vchannel()).map(|(rows, _)| rows), Some(10));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_callers_of_a_replica_without_a_query_node_get_the_reason_and_searches_go_on() {
    let mut bench = Bench::giving_up_after(Duration::from_secs(2)).await;
    bench.start(4, true).await;
    bench.placed().await;
    bench.flush(1001, 10);
    bench.load().await;
    until("loaded", || bench.is_loaded()).await;
    let create = ServingCommand::CreateGroup { name: "empty".into(), config: GroupConfig::default() };
    bench.run(Command::Serving(create)).await;
    let load = async |groups: &[&str], ts| {
        let replicas = groups.iter().map(ToString::to_string).collect();
        let load = LoadCollection { replicas, ts, ..load_of(bench.collection.id) };
        bench.run(Command::Load(LoadCommand::Collection(load))).await;
    };
    load(&[DEFAULT_GROUP, "empty"], TS + 1).await;
    until("its callers are told", || bench.querycoord.serving.board.abandoned(bench.collection.id).is_some()).await;
    let refusal = bench.progress(&[]).await.unwrap_err();
    assert!(refusal.contains("the new replicas do not search"), "{refusal}");
    let rows = [1, 4].map(|node| bench.nodes.search(node, &bench.vchannel()).map(|(rows, _)| rows));
    assert!(rows.contains(&Some(10)) && !bench.is_loaded(), "{rows:?}");
    load(&[DEFAULT_GROUP], TS + 2).await;
    assert_eq!(bench.progress(&[]).await, Ok((100, 100)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_load_of_the_whole_collection_does_not_succeed_with_a_part_of_it() {
    let bench = Bench::giving_up_after(Duration::from_secs(2)).await;
    bench.placed().await;
    bench.run(create_partition(NAME, "damaged")).await;
    bench.flush_into("damaged", SegmentLevel::L1, 1001, 10);
    bench.nodes.broken.lock().insert(1001);
    let partition_names = vec![DEFAULT_PARTITION.to_owned()];
    let part = LoadPartitionsRequest { collection_name: NAME.into(), partition_names, ..Default::default() };
    bench.querycoord.load_partitions(&ask(part)).await.unwrap();
    until("loaded", || bench.is_loaded()).await;
    let whole = LoadCollectionRequest { collection_name: NAME.into(), ..Default::default() };
    bench.querycoord.load_collection(&ask(whole)).await.unwrap();
    let is_waiting = || bench.view(|view| view.serving(bench.collection.id).unwrap().waiting > 0);
    until("it is given up", || !is_waiting()).await;
    assert!(bench.progress(&[]).await.unwrap_err().contains("the file is damaged"));
    bench.flush(1002, 20);
    until("what was searched before goes on", || bench.search() == Some(20)).await;
    assert!(!bench.is_loaded());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partition_that_is_no_longer_wanted_does_not_wait_for_a_broken_replica() {
    let mut bench = Bench::with_partition().await;
    bench.start(4, true).await;
    let load = LoadCollection { replicas: vec![DEFAULT_GROUP.into(); 2], ts: TS + 1, ..load_of(bench.collection.id) };
    bench.run(Command::Load(LoadCommand::Collection(load))).await;
    until("both replicas search", || bench.is_loaded()).await;
    let (collection_id, partitions) = (bench.collection.id, vec![bench.partition("part")]);
    let release =
        |ts| LoadCommand::ReleasePartitions(ReleasePartitions { collection_id, partitions: partitions.clone(), ts });
    bench.run(Command::Load(release(TS + 2))).await;
    until("it is released", || bench.view(|view| view.serving(collection_id).unwrap().partitions.len() == 1)).await;
    let _held = bench.nodes.syncs.lock().await;
    let again = LoadCollection { replicas: vec![DEFAULT_GROUP.into(); 2], ts: TS + 3, ..load_of(collection_id) };
    bench.run(Command::Load(LoadCommand::Collection(again))).await;
    assert!(!bench.is_loaded());
    bench.run(Command::Load(release(TS + 4))).await;
    until("nothing is awaited", || bench.is_loaded()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_reports_nothing_as_done_that_it_does_not_know() {
    let mut bench = Bench::loaded_with(1001).await;
    bench.nodes.slow.lock().insert(1002);
    bench.flush(1002, 5);
    let refresh = LoadCollectionRequest { collection_name: NAME.into(), refresh: true, ..Default::default() };
    bench.querycoord.load_collection(&ask(refresh)).await.unwrap();
    bench.lead_without(1).await;
    assert_eq!(bench.progress(&[]).await, Ok((100, 0)));
    let of_node = GetQueryNodeDistributionRequest { node_id: 1, ..Default::default() };
    assert!(bench.querycoord.node_distribution(&briefly(of_node)).await.is_err(), "it would seem to be drained");
    bench.nodes.hung.lock().clear();
    bench.querycoord.wait_for_first_round(&ask(()).call).await.unwrap();
    assert_eq!(bench.progress(&[]).await, Ok((100, 0)));
    bench.nodes.slow.lock().clear();
    until("refreshed", || bench.querycoord.serving.board.is_refreshed(bench.collection.id)).await;
    assert_eq!(bench.search(), Some(15));

    bench.lead_without(1).await;
    let release = ReleaseCollectionRequest { collection_id: bench.collection.id, ..Default::default() };
    assert!(bench.querycoord.release_collection_by_id(&briefly(release)).await.is_err(), "node 1 still searches");
}
