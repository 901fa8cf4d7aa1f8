//! Tests with segments that change faster than they load, and of what RPCs report meanwhile.

use std::time::Duration;

use roost_cluster::rpc::handler::CallContext;
use roost_state_machine::pb::common::{LoadState, SegmentLevel};
use roost_state_machine::pb::milvus::{GetLoadStateRequest, LoadCollectionRequest, LoadPartitionsRequest};
use roost_state_machine::pb::query::{
    GetQueryNodeDistributionRequest, ReleaseCollectionRequest, ReleasePartitionsRequest,
};
use roost_state_machine::state::serving::CreateResourceGroup;
use roost_state_machine::state::testing::{TS, create_partition, load_command};
use roost_state_machine::state::*;

use super::calls::{call, context};
use super::fixture::{Fixture, until};

const NAME: &str = "books";

fn with_short_deadline<T>(message: T) -> CallContext<T> {
    let mut request = context(message);
    request.call = call(Duration::from_secs(1));
    request
}

impl Fixture {
    pub fn was_requested(&self, segment: i64) -> bool {
        self.nodes.load_requests.lock().iter().any(|request| request.infos[0].segment_id == segment)
    }

    /// Waits until the leader has read the segments after all earlier changes, and has made a plan.
    async fn wait_for_check(&self) -> crate::CollectionHealth {
        let health = async || self.querycoord.collection_health().await.unwrap().0.remove(&self.collection.id).unwrap();
        let before = health().await.time_ms;
        loop {
            tokio::time::sleep(Duration::from_millis(5)).await;
            let health = health().await;
            // The cooldown between target reads can last half a second.
            if health.time_ms > before + 600 {
                return health;
            }
        }
    }

    /// Returns a loaded collection with 10 rows in the default partition, and 5 in `part`.
    pub async fn with_partition() -> Self {
        let fixture = Fixture::new().await;
        fixture.wait_for_placement().await;
        fixture.run(create_partition(NAME, "part")).await;
        fixture.flush(1001, 10);
        fixture.flush_into("part", SegmentLevel::L1, 1002, 5);
        fixture.load().await;
        until("loaded", || fixture.is_loaded() && fixture.search() == Some(15)).await;
        fixture
    }

    pub fn release_request(&self) -> ReleasePartitionsRequest {
        let partition_i_ds = vec![self.partition("part")];
        ReleasePartitionsRequest { collection_id: self.collection.id, partition_i_ds, ..Default::default() }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_target_is_finished_although_a_newer_segment_is_always_loading() {
    let fixture = Fixture::loaded_with(1001).await;
    fixture.nodes.slow.lock().extend(1002..=1004);
    fixture.drop_silently(1001);
    fixture.flush(1002, 100);
    for (segment, rows) in [(1002, 100), (1003, 101)] {
        until("its load runs", || fixture.was_requested(segment)).await;
        fixture.flush(segment + 1, 1);
        assert!(fixture.wait_for_check().await.lag > Duration::ZERO);
        fixture.nodes.slow.lock().remove(&segment);
        until("searches move on", || fixture.search() == Some(rows)).await;
    }
    assert_eq!(fixture.nodes.data_count(2) + fixture.nodes.data_count(3), 2, "the replaced segment is released");
    fixture.nodes.slow.lock().clear();
    let cache = &fixture.querycoord.serving.cache;
    until("all rows", || fixture.search() == Some(102) && cache.is_settled(fixture.collection.id)).await;
    assert_eq!(fixture.querycoord.collection_health().await.unwrap().0[&fixture.collection.id].lag, Duration::ZERO);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_target_that_cannot_be_loaded_gives_way() {
    let fixture = Fixture::loaded_with(1001).await;
    fixture.nodes.broken.lock().insert(1002);
    fixture.flush(1002, 5);
    until("its load fails", || fixture.was_requested(1002)).await;
    fixture.drop_silently(1002);
    fixture.flush(1003, 7);
    until("its successor is searched", || fixture.search() == Some(17)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partition_is_not_loaded_while_a_delegator_may_lack_it() {
    let fixture = Fixture::with_partition().await;
    // The delegator has got the target without the partition, and has not reported that.
    let held = fixture.nodes.syncs.lock().await;
    fixture.take_calls();
    let error =
        fixture.querycoord.release_partitions_by_id(&with_short_deadline(fixture.release_request())).await.unwrap_err();
    assert!(error.to_string().contains("the release continues"), "{error}");
    until("the switch is sent", || fixture.nodes.calls.lock().iter().any(|call| call == "1 sync")).await;
    fixture.nodes.slow.lock().insert(1003);
    fixture.flush(1003, 1);
    let partition_names = vec!["part".to_owned()];
    let load = LoadPartitionsRequest { collection_name: NAME.into(), partition_names, ..Default::default() };
    fixture.querycoord.load_partitions(&context(load)).await.unwrap();
    drop(held);
    until("the partition is missing", || fixture.search() == Some(10)).await;
    fixture.wait_for_check().await;
    assert!(fixture.progress(&["part"]).await.unwrap().0 < 100 && !fixture.is_loaded());
    fixture.nodes.slow.lock().clear();
    until("loaded", || fixture.is_loaded()).await;
    assert_eq!(fixture.search(), Some(16));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_release_succeeds_only_when_the_nodes_have_released() {
    let fixture = Fixture::with_partition().await;
    fixture.querycoord.release_partitions_by_id(&context(fixture.release_request())).await.unwrap();
    assert_eq!((fixture.search(), fixture.nodes.data_count(2) + fixture.nodes.data_count(3)), (Some(10), 1));
    fixture.nodes.slow.lock().insert(1003);
    fixture.flush(1003, 1);
    until("a load runs", || fixture.was_requested(1003)).await;
    let again = fixture.querycoord.release_partitions_by_id(&with_short_deadline(fixture.release_request())).await;
    again.expect("other partitions do not concern it");
    fixture.nodes.slow.lock().clear();

    let held = fixture.nodes.unwatches.lock().await;
    let release = ReleaseCollectionRequest { collection_id: fixture.collection.id, ..Default::default() };
    let error = fixture.querycoord.release_collection_by_id(&with_short_deadline(release.clone())).await.unwrap_err();
    assert!(error.to_string().contains("query nodes still have"), "{error}");
    drop(held);
    fixture.querycoord.release_collection_by_id(&context(release)).await.unwrap();
    assert_eq!((1..=3).map(|node| fixture.nodes.data_count(node)).sum::<usize>(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_load_that_adds_a_replica_is_complete_when_that_answers() {
    let mut fixture = Fixture::loaded_with(1001).await;
    fixture.start(4, true).await;
    fixture.wait_for_placement().await;
    let held = fixture.nodes.syncs.lock().await;
    let load =
        LoadCollection { replicas: vec![DEFAULT_GROUP.into(); 2], ts: TS + 1, ..load_command(fixture.collection.id) };
    fixture.run(Command::Load(LoadCommand::Collection(load))).await;
    fixture.wait_for_check().await;
    assert_eq!(fixture.progress(&[]).await, Ok((99, 100)));
    let request = GetLoadStateRequest { collection_name: NAME.into(), ..Default::default() };
    assert_eq!(fixture.querycoord.load_state(&context(request)).await.unwrap().state(), LoadState::Loaded);
    drop(held);
    until("loaded", || fixture.is_loaded()).await;
    assert_eq!(fixture.nodes.search(4, &fixture.vchannel()).map(|(rows, _)| rows), Some(10));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_callers_of_a_replica_without_a_query_node_get_the_reason_and_searches_go_on() {
    let mut fixture = Fixture::with_load_timeout(Duration::from_secs(2)).await;
    fixture.start(4, true).await;
    fixture.wait_for_placement().await;
    fixture.flush(1001, 10);
    fixture.load().await;
    until("loaded", || fixture.is_loaded()).await;
    let create =
        ServingCommand::CreateGroup(CreateResourceGroup { name: "empty".into(), config: GroupConfig::default() });
    fixture.run(Command::Serving(create)).await;
    let load = async |groups: &[&str], ts| {
        let replicas = groups.iter().map(ToString::to_string).collect();
        let load = LoadCollection { replicas, ts, ..load_command(fixture.collection.id) };
        fixture.run(Command::Load(LoadCommand::Collection(load))).await;
    };
    load(&[DEFAULT_GROUP, "empty"], TS + 1).await;
    until("its callers are told", || fixture.querycoord.serving.cache.abort_reason(fixture.collection.id).is_some())
        .await;
    let error = fixture.progress(&[]).await.unwrap_err();
    assert!(error.contains("the new replicas are not serving"), "{error}");
    let rows = [1, 4].map(|node| fixture.nodes.search(node, &fixture.vchannel()).map(|(rows, _)| rows));
    assert!(rows.contains(&Some(10)) && !fixture.is_loaded(), "{rows:?}");
    load(&[DEFAULT_GROUP], TS + 2).await;
    assert_eq!(fixture.progress(&[]).await, Ok((100, 100)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_load_of_the_whole_collection_does_not_succeed_with_a_part_of_it() {
    let fixture = Fixture::with_load_timeout(Duration::from_secs(2)).await;
    fixture.wait_for_placement().await;
    fixture.run(create_partition(NAME, "damaged")).await;
    fixture.flush_into("damaged", SegmentLevel::L1, 1001, 10);
    fixture.nodes.broken.lock().insert(1001);
    let partition_names = vec![DEFAULT_PARTITION.to_owned()];
    let part = LoadPartitionsRequest { collection_name: NAME.into(), partition_names, ..Default::default() };
    fixture.querycoord.load_partitions(&context(part)).await.unwrap();
    until("loaded", || fixture.is_loaded()).await;
    let whole = LoadCollectionRequest { collection_name: NAME.into(), ..Default::default() };
    fixture.querycoord.load_collection(&context(whole)).await.unwrap();
    let is_waiting = || fixture.view(|view| view.serving(fixture.collection.id).unwrap().waiting > 0);
    until("it is given up", || !is_waiting()).await;
    assert!(fixture.progress(&[]).await.unwrap_err().contains("the file is damaged"));
    fixture.flush(1002, 20);
    until("what was searched before goes on", || fixture.search() == Some(20)).await;
    assert!(!fixture.is_loaded());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partition_that_is_no_longer_wanted_does_not_wait_for_a_broken_replica() {
    let mut fixture = Fixture::with_partition().await;
    fixture.start(4, true).await;
    let load =
        LoadCollection { replicas: vec![DEFAULT_GROUP.into(); 2], ts: TS + 1, ..load_command(fixture.collection.id) };
    fixture.run(Command::Load(LoadCommand::Collection(load))).await;
    until("both replicas search", || fixture.is_loaded()).await;
    let collection_id = fixture.collection.id;
    let partitions = vec![fixture.partition("part")];
    let release =
        |ts| LoadCommand::ReleasePartitions(ReleasePartitions { collection_id, partitions: partitions.clone(), ts });
    fixture.run(Command::Load(release(TS + 2))).await;
    until("it is released", || fixture.view(|view| view.serving(collection_id).unwrap().partitions.len() == 1)).await;
    let _held = fixture.nodes.syncs.lock().await;
    let again = LoadCollection { replicas: vec![DEFAULT_GROUP.into(); 2], ts: TS + 3, ..load_command(collection_id) };
    fixture.run(Command::Load(LoadCommand::Collection(again))).await;
    assert!(!fixture.is_loaded());
    fixture.run(Command::Load(release(TS + 4))).await;
    until("nothing is awaited", || fixture.is_loaded()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_reports_nothing_as_done_that_it_does_not_know() {
    let mut fixture = Fixture::loaded_with(1001).await;
    fixture.nodes.slow.lock().insert(1002);
    fixture.flush(1002, 5);
    let refresh = LoadCollectionRequest { collection_name: NAME.into(), refresh: true, ..Default::default() };
    fixture.querycoord.load_collection(&context(refresh)).await.unwrap();
    fixture.lead_without(1).await;
    assert_eq!(fixture.progress(&[]).await, Ok((100, 0)));
    let of_node = GetQueryNodeDistributionRequest { node_id: 1, ..Default::default() };
    assert!(
        fixture.querycoord.node_distribution(&with_short_deadline(of_node)).await.is_err(),
        "it would seem to be drained"
    );
    fixture.nodes.hung.lock().clear();
    fixture.querycoord.wait_for_first_round(&context(()).call).await.unwrap();
    assert_eq!(fixture.progress(&[]).await, Ok((100, 0)));
    fixture.nodes.slow.lock().clear();
    until("refreshed", || fixture.querycoord.serving.cache.is_refreshed(fixture.collection.id)).await;
    assert_eq!(fixture.search(), Some(15));

    fixture.lead_without(1).await;
    let release = ReleaseCollectionRequest { collection_id: fixture.collection.id, ..Default::default() };
    assert!(
        fixture.querycoord.release_collection_by_id(&with_short_deadline(release)).await.is_err(),
        "node 1 still searches"
    );
}
