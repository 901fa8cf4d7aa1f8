//! The troubles of Milvus' processes, as `roostctl problems` shows them.

use std::fs;
use std::time::Duration;

use prost::Message;
use roost::pb::common::{MessageId, MsgBase, WalName};
use roost::pb::data::{Binlog, FieldBinlog, SaveBinlogPathsRequest};
use roost::pb::internal::{ImportFile, ImportRequestInternal};
use roost::pb::milvus::DescribeCollectionRequest;
use roost::pb::sim::{Knobs, Metrics, Power};
use roost_core::state::pchannel::RecoveryCheckpoint;

use super::leader::ask;
use super::life::{Life, NAME};
use super::upgrade::{DATA, NEW, QUERY};
use crate::support::etcd::EtcdClient;
use crate::support::{eventually, soon};

impl Life {
    async fn numbers(&self, role: &str) -> Vec<u32> {
        let nodes = self.sim.nodes().await.unwrap();
        nodes.iter().filter(|node| node.role == role).map(|node| node.number).collect()
    }

    async fn turn_role(&self, role: &str, knobs: Knobs) {
        for number in self.numbers(role).await {
            self.sim.turn(number, knobs).await.unwrap();
        }
    }

    async fn power_role(&self, role: &str, power: Power) {
        for number in self.numbers(role).await {
            self.sim.power(number, power).await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_troubles_of_workers_are_problems() {
    let mut life = Life::begin_with(Vec::new(), 20).await;
    life.index().await;
    let query_nodes = life.numbers("querynode").await;
    life.sim.report(query_nodes[0], Metrics { memory_percent: 93, ..Metrics::default() }).await.unwrap();
    life.cluster.shows_problem("worker_memory").await;
    life.sim.report(query_nodes[0], Metrics::default()).await.unwrap();

    life.power_role("datanode", Power::Stopped).await;
    life.insert(0..100, 0).await;
    life.flush().await;
    life.cluster.shows_problem("no_data_node").await;

    life.power_role("datanode", Power::Running).await;
    let slow = Knobs { slow_ms: 5000, ..Knobs::default() };
    life.turn_role("querynode", slow).await;
    life.turn_role("streamingnode", slow).await;
    life.ctl(&format!("load start {NAME}")).await;
    life.cluster.shows_problem("collection_loading").await;
    life.turn_role("querynode", Knobs::default()).await;
    life.turn_role("streamingnode", Knobs::default()).await;
    life.loaded().await;

    let server_id = life.sim.nodes().await.unwrap()[query_nodes[0] as usize - 1].server_id;
    life.ctl(&format!("node freeze {server_id}")).await;
    life.cluster.shows_problem("worker_withdrawn").await;
    life.ctl(&format!("node freeze {server_id} --undo")).await;

    life.ctl(&format!("replica set {NAME} --replicas 2")).await;
    life.loaded().await;
    life.sim.power(query_nodes[1], Power::Stopped).await.unwrap();
    life.cluster.shows_problem("collection_degraded").await;

    let data_node = life.numbers("datanode").await[0];
    life.sim.turn(data_node, Knobs { isolated: true, ..Knobs::default() }).await.unwrap();
    life.cluster.shows_problem("worker_down").await;

    life.power_role("streamingnode", Power::Stopped).await;
    life.cluster.shows_problem("channel_unserved").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rows_that_do_not_reach_the_store_are_problems() {
    let mut life = Life::begin_with(Vec::new(), 20).await;
    life.turn_role("datanode", Knobs { full_disk: true, ..Knobs::default() }).await;
    let import = ImportRequestInternal {
        collection_id: life.collection_id,
        partition_i_ds: vec![life.partition_id("_default").await],
        schema: Some(life.schema.clone()),
        files: vec![ImportFile { id: 0, paths: vec!["/import/0-9.json".to_owned()] }],
        ..Default::default()
    };
    ask!(life, datacoord.import_v2(import), Ok);
    life.cluster.shows_problem("import_failing").await;

    let request = DescribeCollectionRequest { collection_name: NAME.into(), ..Default::default() };
    let described = ask!(life, milvus.describe_collection(request));
    let owner = life.ctl(&format!("channel describe {}", described.physical_channel_names[0])).await;
    let binlogs = vec![Binlog { entries_num: 5, log_id: 1, ..Default::default() }];
    let save = SaveBinlogPathsRequest {
        base: Some(MsgBase { source_id: owner["node"].as_i64().unwrap(), ..Default::default() }),
        collection_id: life.collection_id,
        segment_id: 4711,
        channel: described.virtual_channel_names[0].clone(),
        field2_binlog_paths: vec![FieldBinlog { field_id: 100, binlogs, ..Default::default() }],
        ..Default::default()
    };
    life.leader.datacoord.save_binlog_paths(save).await.unwrap();
    life.cluster.shows_problem("save_rejected").await;

    let etcd = EtcdClient::new(&life.cluster.at(1).client);
    etcd.put("by-dev/config/minio/bucketName", "other", 0).await.unwrap();
    life.cluster.shows_problem("setting_ignored").await;
    for (number, kind) in [(8, WalName::Kafka), (9, WalName::Pulsar)] {
        let message_id = Some(MessageId { id: "1".into(), wal_name: kind.into() });
        let key = format!("by-dev/meta/streamingnode-meta/wal/by-dev-rootcoord-dml_{number}/consume-checkpoint");
        etcd.put(&key, RecoveryCheckpoint { message_id, time_tick: 1 }.encode_to_vec(), 0).await.unwrap();
    }
    life.cluster.shows_problem("log_mismatch").await;

    life.ctl("config set compaction.checkpoint_lag_max_ms=1000").await;
    life.power_role("streamingnode", Power::Paused).await;
    life.cluster.shows_problem("checkpoint_lag").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_that_cannot_be_deleted_and_a_node_that_does_not_report_are_problems() {
    let mut life = Life::begin_with(vec![("ROOST_OBJECT_STORAGE_GC_DROP_TOLERANCE_MS", "1".to_owned())], 20).await;
    life.index().await;
    life.insert(0..100, 0).await;
    life.flush().await;
    life.load().await;
    life.sim.power(QUERY[0], Power::Paused).await.unwrap();
    let follower = life.cluster.followers().await[0];
    life.cluster.transfer_to(follower).await;
    life.cluster.shows_problem("leader_starting").await;
    life.sim.power(QUERY[0], Power::Running).await.unwrap();

    life.ctl(&format!("collection drop {NAME}")).await;
    // The folder leads to itself, which hinders even root.
    let folder = life.store.path().join("insert_log");
    fs::remove_dir_all(&folder).unwrap();
    std::os::unix::fs::symlink(&folder, &folder).unwrap();
    soon("a run fails", async || {
        let ran = life.cluster.ctl(&["gc", "run", "--wait"]).await;
        println!("{ran:?}");
        ran.stdout.contains("symbolic links").then_some(())
    })
    .await;
    life.cluster.shows_problem("gc_failing").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "these are problems only after a minute"]
async fn slowly_files_that_nodes_cannot_load_are_problems() {
    let mut life = Life::begin_with_flags(Vec::new(), 20, None, &[format!("--milvus-version={NEW}")]).await;
    life.index().await;
    life.load().await;
    let words = life.store.path().join("words.txt");
    fs::write(&words, "a").unwrap();
    life.ctl(&format!("file-resource add words {}", words.display())).await;
    fs::remove_file(words).unwrap();
    life.replace_nodes(&DATA, NEW).await;
    life.cluster.shows_problem("file_resources").await;

    let workers = life.ctl("node list --role querynode").await;
    for worker in workers["nodes"].as_array().unwrap() {
        life.ctl(&format!("node freeze {}", worker["id"])).await;
    }
    life.insert(0..100, 0).await;
    life.flush().await;
    let is_stale = async || life.cluster.ctl(&["health"]).await.stdout.contains("outdated").then_some(());
    eventually("the searched segments are old", Duration::from_secs(180), is_stale).await;
    life.cluster.shows_problem("collection_stale").await;
}
