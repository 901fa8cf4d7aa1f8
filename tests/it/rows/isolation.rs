//! A collection whose own nodes and WALs are well answers, whatever else is troubled. Waiting work ends, or its age is
//! a problem.

use std::time::{Duration, Instant};

use roost::pb::common::{CompactionState, KeyValuePair, LoadState};
use roost::pb::data::SegmentLevel;
use roost::pb::milvus::{
    AlterCollectionRequest, CreatePartitionRequest, DescribeCollectionRequest, FlushAllRequest,
    GetCompactionStateRequest, GetLoadStateRequest, HasPartitionRequest, LoadCollectionRequest,
    ManualCompactionRequest, ReleasePartitionsRequest,
};
use roost::pb::sim::{Knobs, Power};
use tonic::Request;

use super::RECOVERY;
use super::leader::ask;
use super::life::{Life, NAME};
use super::operator::{SESSION_S, items};
use crate::support::client::{accepted, answered, new_collection};
use crate::support::{eventually, soon};

fn briefly<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(Duration::from_secs(1));
    request
}

fn ttl_of(collection: &str) -> AlterCollectionRequest {
    let properties = vec![KeyValuePair { key: "collection.ttl.seconds".into(), value: "86400".into() }];
    AlterCollectionRequest { collection_name: collection.into(), properties, ..Default::default() }
}

impl Life {
    pub async fn compaction_state(&mut self, compaction_id: i64) -> CompactionState {
        ask!(self, milvus.get_compaction_state(GetCompactionStateRequest { compaction_id })).state()
    }

    /// Waits for the end of a compaction, and returns the levels of the segments that are left.
    async fn levels_after(&mut self, compaction_id: i64) -> Vec<SegmentLevel> {
        soon("the compaction ends", async || {
            (self.compaction_state(compaction_id).await == CompactionState::Completed).then_some(())
        })
        .await;
        self.records().await.segments.iter().map(|segment| segment.level()).collect()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitions_rotate_while_one_of_two_replicas_is_lost() {
    let mut life = Life::begin_with(vec![("ROOST_QUERY_LOAD_TIMEOUT_MS", "3000".to_owned())], SESSION_S).await;
    life.index().await;
    let first = life.partition("part_0").await;
    life.insert(0..50, first).await;
    life.flush().await;
    let load = LoadCollectionRequest { collection_name: NAME.into(), replica_number: 2, ..Default::default() };
    ask!(life, milvus.load_collection(load));
    life.loaded().await;
    let lost = life.one("querynode").await;
    life.sim.power(lost, Power::Crashed).await.unwrap();
    for round in 1..3 {
        let partition_id = life.partition(&format!("part_{round}")).await;
        let request = GetLoadStateRequest { collection_name: NAME.into(), ..Default::default() };
        assert_eq!(ask!(life, milvus.get_load_state(request)).state(), LoadState::Loaded);
        life.insert(round * 100..round * 100 + 50, partition_id).await;
        life.check("written to a new partition").await;
        life.flush().await;
        let partition_names = vec![format!("part_{}", round - 1)];
        let release = ReleasePartitionsRequest { collection_name: NAME.into(), partition_names, ..Default::default() };
        ask!(life, milvus.release_partitions(release));
        life.keys.retain(|key| *key >= round * 100);
        life.check("the oldest is released").await;
    }
    life.cluster.shows_problem("collection_degraded").await;
    life.sim.power(lost, Power::Running).await.unwrap();
    soon("both replicas answer", async || (life.ctl("load list").await["loads"][0]["answering"] == 2).then_some(()))
        .await;
    life.check("the node is back").await;
    life.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wal_that_does_not_answer_holds_up_only_the_changes_of_its_own_collections() {
    let mut life = Life::begin_with(Vec::new(), SESSION_S).await;
    let mut request = new_collection("healthy").into_inner();
    request.shards_num = 1;
    ask!(life, milvus.create_collection(request));
    let request = DescribeCollectionRequest { collection_name: "healthy".into(), ..Default::default() };
    let healthy = ask!(life, milvus.describe_collection(request));
    let owner = life.ctl(&format!("channel describe {}", healthy.physical_channel_names[0])).await["node"].clone();
    let mut streaming = life.sim.nodes().await.unwrap();
    streaming.retain(|node| node.role == "streamingnode");
    streaming.sort_by_key(|node| owner == node.server_id);
    let mute = Knobs { mute: true, ..Knobs::default() };

    life.sim.turn(streaming[0].number, mute).await.unwrap();
    let mut client = life.client();
    let flushed = answered(client.milvus.flush_all(briefly(FlushAllRequest::default()))).await;
    assert!(flushed.and_then(|answer| accepted(answer.status)).is_err());
    ask!(life, milvus.alter_collection(ttl_of("healthy")));
    let pending = life.ctl("broadcast list").await;
    assert!(items(&pending["broadcasts"]).iter().any(|one| one["type"] == "FlushAll"), "{pending}");

    // Without a new schema, not even its own WALs keep a collection from the proxies.
    life.sim.turn(streaming[1].number, mute).await.unwrap();
    let altered = answered(client.milvus.alter_collection(briefly(ttl_of(NAME)))).await;
    assert!(altered.and_then(|status| accepted(Some(status))).is_err());
    let request = DescribeCollectionRequest { collection_id: life.collection_id, ..Default::default() };
    accepted(answered(client.rootcoord.describe_collection(request.clone())).await.unwrap().status).unwrap();

    // A proxy has few workers for these reads, and all collections share them.
    let (collection_name, partition_name) = (NAME.to_owned(), "stuck".to_owned());
    let creation = CreatePartitionRequest {
        collection_name: collection_name.clone(),
        partition_name: partition_name.clone(),
        ..Default::default()
    };
    let created = answered(client.milvus.create_partition(briefly(creation))).await;
    assert!(created.and_then(|status| accepted(Some(status))).is_err());
    let lookup = HasPartitionRequest { collection_name, partition_name, ..Default::default() };
    eventually("reads wait no longer for the stuck changes", RECOVERY, async || {
        let began = Instant::now();
        let is_found = ask!(life, rootcoord.has_partition(lookup), Ok).value;
        ask!(life, rootcoord.describe_collection(request));
        (is_found && began.elapsed() < Duration::from_secs(1)).then_some(())
    })
    .await;
    life.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compactions_wait_for_sorts_and_indexes_but_not_for_later_rows() {
    let settings = [("ROOST_COMPACTION_TASK_WAIT_MAX_MS", "1000"), ("ROOST_COMPACTION_AUTOMATIC", "false")];
    let mut life = Life::begin_with(settings.map(|(key, value)| (key, value.to_owned())).into(), SESSION_S).await;
    life.index().await;
    let nodes = life.ctl("node list --role datanode").await;
    for node in items(&nodes["nodes"]) {
        life.ctl(&format!("node freeze {}", node["id"])).await;
    }
    for round in 0..3 {
        life.insert(round * 3000..(round + 1) * 3000, 0).await;
        life.flush().await;
    }
    let request = ManualCompactionRequest { collection_id: life.collection_id, ..Default::default() };
    let id = ask!(life, milvus.manual_compaction(request)).compaction_id;
    life.cluster.shows_problem("tasks_late").await;
    assert!(life.cluster.ctl(&["problems"]).await.stdout.contains("frozen or draining"));
    assert_eq!(life.compaction_state(id).await, CompactionState::Executing);
    assert_eq!(ask!(life, milvus.manual_compaction(request)).compaction_id, id);
    let follower = life.cluster.followers().await[0];
    life.cluster.transfer_to(follower).await;
    for node in items(&nodes["nodes"]) {
        life.ctl(&format!("node freeze --undo {}", node["id"])).await;
    }
    assert_eq!(life.levels_after(id).await, [SegmentLevel::L1; 2], "one for each shard");

    life.delete(0..100).await;
    life.flush().await;
    life.insert(10_000..10_100, 0).await;
    soon("both shards have a growing segment", async || (life.records().await.segments.len() == 6).then_some(())).await;
    let deletes = ManualCompactionRequest { l0_compaction: true, ..request };
    let id = ask!(life, milvus.manual_compaction(deletes)).compaction_id;
    assert_eq!(life.levels_after(id).await, [SegmentLevel::L1; 4]);
    life.load().await;
    life.check("compacted").await;
    life.end().await;
}
