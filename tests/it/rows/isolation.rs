//! Tests fault isolation: a collection is served as long as its own nodes and WALs are healthy. Pending work either
//! finishes or is reported as a problem when it gets too old.

use std::time::{Duration, Instant};

use roost::pb::common::{CompactionState, KeyValuePair, LoadState};
use roost::pb::data::SegmentLevel;
use roost::pb::milvus::{
    AlterCollectionRequest, CreatePartitionRequest, DescribeCollectionRequest, FlushAllRequest,
    GetCompactionStateRequest, GetLoadStateRequest, HasPartitionRequest, LoadCollectionRequest,
    ManualCompactionRequest, ReleasePartitionsRequest,
};
use roost::pb::sim::{Knobs, Power};

use super::TIMEOUT;
use super::leader::call;
use super::life::{NAME, TestEnv};
use super::operator::{SESSION_S, items};
use super::slow_logs::with_deadline;
use crate::support::client::{check_status, new_collection, with_timeout};
use crate::support::{eventually, soon};

fn alter_ttl(collection: &str) -> AlterCollectionRequest {
    let properties = vec![KeyValuePair { key: "collection.ttl.seconds".into(), value: "86400".into() }];
    AlterCollectionRequest { collection_name: collection.into(), properties, ..Default::default() }
}

impl TestEnv {
    pub async fn compaction_state(&mut self, compaction_id: i64) -> CompactionState {
        call!(self, milvus.get_compaction_state(GetCompactionStateRequest { compaction_id })).state()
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
    let mut env = TestEnv::start_with(vec![("ROOST_QUERY_LOAD_TIMEOUT_MS", "3000".to_owned())], SESSION_S).await;
    env.create_index().await;
    let first = env.ensure_partition("part_0").await;
    env.insert(0..50, first).await;
    env.flush().await;
    let load = LoadCollectionRequest { collection_name: NAME.into(), replica_number: 2, ..Default::default() };
    call!(env, milvus.load_collection(load));
    env.wait_loaded().await;
    let lost = env.pick_node("querynode").await;
    env.sim.power(lost, Power::Crashed).await.unwrap();
    for round in 1..3 {
        let partition_id = env.ensure_partition(&format!("part_{round}")).await;
        let request = GetLoadStateRequest { collection_name: NAME.into(), ..Default::default() };
        assert_eq!(call!(env, milvus.get_load_state(request)).state(), LoadState::Loaded);
        env.insert(round * 100..round * 100 + 50, partition_id).await;
        env.check_rows("written to a new partition").await;
        env.flush().await;
        let partition_names = vec![format!("part_{}", round - 1)];
        let release = ReleasePartitionsRequest { collection_name: NAME.into(), partition_names, ..Default::default() };
        call!(env, milvus.release_partitions(release));
        env.keys.retain(|key| *key >= round * 100);
        env.check_rows("the oldest is released").await;
    }
    env.cluster.wait_for_problem("collection_degraded").await;
    env.sim.power(lost, Power::Running).await.unwrap();
    soon("both replicas answer", async || (env.ctl("load list").await["loads"][0]["answering"] == 2).then_some(()))
        .await;
    env.check_rows("the node is back").await;
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_cannot_load_an_import_stops_answering() {
    for changes_leader in [false, true] {
        let mut env = TestEnv::start_with(Vec::new(), SESSION_S).await;
        env.create_index().await;
        let load = LoadCollectionRequest { collection_name: NAME.into(), replica_number: 2, ..Default::default() };
        call!(env, milvus.load_collection(load));
        env.wait_loaded().await;
        // Without sealed segments, the delegators stay serviceable.
        let worker = env.pick_node("querynode").await;
        env.set_role_power("querynode", Power::Crashed).await;
        let job = env.start_import(0..100).await;
        env.wait_for_job(&job, "loading").await;
        if changes_leader {
            env.ctl("leader transfer").await;
        }
        let is_served_by = async |replicas: u64| {
            let has_rows = env.sim.keys(env.collection_id).await.ok()?.len() == 100;
            (has_rows && env.ctl("load list").await["loads"][0]["answering"] == replicas).then_some(())
        };
        env.sim.power(worker, Power::Running).await.unwrap();
        soon("only the replica with a query node answers", async || is_served_by(1).await).await;
        env.wait_for_job(&job, "completed").await;
        env.set_role_power("querynode", Power::Running).await;
        soon("both replicas answer", async || is_served_by(2).await).await;
        env.finish().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wal_that_does_not_answer_holds_up_only_the_changes_of_its_own_collections() {
    let mut env = TestEnv::start_with(Vec::new(), SESSION_S).await;
    let mut request = new_collection("healthy").into_inner();
    request.shards_num = 1;
    call!(env, milvus.create_collection(request));
    let request = DescribeCollectionRequest { collection_name: "healthy".into(), ..Default::default() };
    let healthy = call!(env, milvus.describe_collection(request));
    let owner = env.ctl(&format!("channel describe {}", healthy.physical_channel_names[0])).await["node"].clone();
    let mut streaming = env.sim.nodes().await.unwrap();
    streaming.retain(|node| node.role == "streamingnode");
    streaming.sort_by_key(|node| owner == node.server_id);
    let mute = Knobs { mute: true, ..Knobs::default() };

    env.sim.set_knobs(streaming[0].number, mute).await.unwrap();
    let mut client = env.client();
    let flushed = with_timeout(client.milvus.flush_all(with_deadline(FlushAllRequest::default()))).await;
    assert!(flushed.and_then(|response| check_status(response.status)).is_err());
    call!(env, milvus.alter_collection(alter_ttl("healthy")));
    let pending = env.ctl("broadcast list").await;
    assert!(items(&pending["broadcasts"]).iter().any(|task| task["type"] == "FlushAll"), "{pending}");

    // Unless the schema changes, proxies can describe a collection even while its own WALs are unresponsive.
    env.sim.set_knobs(streaming[1].number, mute).await.unwrap();
    let altered = with_timeout(client.milvus.alter_collection(with_deadline(alter_ttl(NAME)))).await;
    assert!(altered.and_then(|status| check_status(Some(status))).is_err());
    let request = DescribeCollectionRequest { collection_id: env.collection_id, ..Default::default() };
    check_status(with_timeout(client.rootcoord.describe_collection(request.clone())).await.unwrap().status).unwrap();

    // A proxy has few workers for these reads, and all collections share them.
    let collection_name = NAME.to_owned();
    let partition_name = "stuck".to_owned();
    let creation = CreatePartitionRequest {
        collection_name: collection_name.clone(),
        partition_name: partition_name.clone(),
        ..Default::default()
    };
    let created = with_timeout(client.milvus.create_partition(with_deadline(creation))).await;
    assert!(created.and_then(|status| check_status(Some(status))).is_err());
    let lookup = HasPartitionRequest { collection_name, partition_name, ..Default::default() };
    eventually("reads wait no longer for the stuck changes", TIMEOUT, async || {
        let started = Instant::now();
        let is_found = call!(env, rootcoord.has_partition(lookup), Ok).value;
        call!(env, rootcoord.describe_collection(request));
        (is_found && started.elapsed() < Duration::from_secs(1)).then_some(())
    })
    .await;
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compactions_wait_for_sorts_and_indexes_but_not_for_later_rows() {
    let settings = [("ROOST_COMPACTION_TASK_WAIT_MAX_MS", "1000"), ("ROOST_COMPACTION_AUTOMATIC", "false")];
    let mut env = TestEnv::start_with(settings.map(|(key, value)| (key, value.to_owned())).into(), SESSION_S).await;
    env.create_index().await;
    let nodes = env.ctl("node list --role datanode").await;
    for node in items(&nodes["nodes"]) {
        env.ctl(&format!("node freeze {}", node["id"])).await;
    }
    for round in 0..3 {
        env.insert(round * 3000..(round + 1) * 3000, 0).await;
        env.flush().await;
    }
    let request = ManualCompactionRequest { collection_id: env.collection_id, ..Default::default() };
    let id = call!(env, milvus.manual_compaction(request)).compaction_id;
    env.cluster.wait_for_problem("tasks_late").await;
    assert!(env.cluster.ctl(&["problems"]).await.stdout.contains("frozen or draining"));
    assert_eq!(env.compaction_state(id).await, CompactionState::Executing);
    assert_eq!(call!(env, milvus.manual_compaction(request)).compaction_id, id);
    let follower = env.cluster.followers().await[0];
    env.cluster.transfer_to(follower).await;
    for node in items(&nodes["nodes"]) {
        env.ctl(&format!("node freeze --undo {}", node["id"])).await;
    }
    assert_eq!(env.levels_after(id).await, [SegmentLevel::L1; 2], "one for each shard");

    env.delete(0..100).await;
    env.flush().await;
    env.insert(10_000..10_100, 0).await;
    soon("both shards have a growing segment", async || (env.records().await.segments.len() == 6).then_some(())).await;
    let deletes = ManualCompactionRequest { l0_compaction: true, ..request };
    let id = call!(env, milvus.manual_compaction(deletes)).compaction_id;
    assert_eq!(env.levels_after(id).await, [SegmentLevel::L1; 4]);
    env.load().await;
    env.check_rows("compacted").await;
    env.finish().await;
}
