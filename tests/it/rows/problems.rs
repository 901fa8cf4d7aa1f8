//! Tests that `roostctl problems` reports the faults of Milvus nodes.

use std::fs;
use std::path::Path;
use std::time::Duration;

use prost::Message;
use roost::pb::common::{MessageId, MsgBase, WalName};
use roost::pb::data::{Binlog, FieldBinlog, SaveBinlogPathsRequest};
use roost::pb::internal::{ImportFile, ImportRequestInternal};
use roost::pb::milvus::DescribeCollectionRequest;
use roost::pb::sim::{Knobs, Metrics, Power};
use roost_state_machine::state::streaming::pchannel::RecoveryCheckpoint;

use super::leader::call;
use super::life::{NAME, TestEnv};
use super::storage_v3::{self, V2, V3};
use super::upgrade::{DATA, NEW, QUERY};
use crate::support::etcd::EtcdClient;
use crate::support::{eventually, soon};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_troubles_of_workers_are_problems() {
    let mut env = TestEnv::start_with(Vec::new(), 20).await;
    env.create_index().await;
    let query_nodes = env.node_numbers("querynode").await;
    env.sim.set_metrics(query_nodes[0], Metrics { memory_percent: 93, ..Metrics::default() }).await.unwrap();
    env.cluster.wait_for_problem("worker_memory").await;
    env.sim.set_metrics(query_nodes[0], Metrics::default()).await.unwrap();

    env.set_role_power("datanode", Power::Stopped).await;
    env.insert(0..100, 0).await;
    env.flush().await;
    env.cluster.wait_for_problem("no_data_node").await;

    env.set_role_power("datanode", Power::Running).await;
    let slow = Knobs { slow_ms: 5000, ..Knobs::default() };
    env.set_role_knobs("querynode", slow).await;
    env.set_role_knobs("streamingnode", slow).await;
    env.ctl(&format!("load start {NAME}")).await;
    env.cluster.wait_for_problem("collection_loading").await;
    env.set_role_knobs("querynode", Knobs::default()).await;
    env.set_role_knobs("streamingnode", Knobs::default()).await;
    env.wait_loaded().await;

    let server_id = env.sim.nodes().await.unwrap()[query_nodes[0] as usize - 1].server_id;
    env.ctl(&format!("node freeze {server_id}")).await;
    env.cluster.wait_for_problem("worker_withdrawn").await;
    env.ctl(&format!("node freeze {server_id} --undo")).await;

    env.ctl(&format!("replica set {NAME} --replicas 2")).await;
    env.wait_loaded().await;
    env.sim.power(query_nodes[1], Power::Stopped).await.unwrap();
    env.cluster.wait_for_problem("collection_degraded").await;

    let data_node = env.node_numbers("datanode").await[0];
    env.sim.set_knobs(data_node, Knobs { isolated: true, ..Knobs::default() }).await.unwrap();
    env.cluster.wait_for_problem("worker_down").await;

    env.set_role_power("streamingnode", Power::Stopped).await;
    env.cluster.wait_for_problem("channel_unserved").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rows_that_do_not_reach_the_store_are_problems() {
    let mut env = TestEnv::start_with(Vec::new(), 20).await;
    env.set_role_knobs("datanode", Knobs { full_disk: true, ..Knobs::default() }).await;
    let import = ImportRequestInternal {
        collection_id: env.collection_id,
        partition_i_ds: vec![env.partition_id("_default").await],
        schema: Some(env.schema.clone()),
        files: vec![ImportFile { id: 0, paths: vec!["/import/0-9.json".to_owned()] }],
        ..Default::default()
    };
    call!(env, datacoord.import_v2(import), Ok);
    env.cluster.wait_for_problem("import_failing").await;

    let request = DescribeCollectionRequest { collection_name: NAME.into(), ..Default::default() };
    let described = call!(env, milvus.describe_collection(request));
    let owner = env.ctl(&format!("channel describe {}", described.physical_channel_names[0])).await;
    let binlogs = vec![Binlog { entries_num: 5, log_id: 1, ..Default::default() }];
    let save = SaveBinlogPathsRequest {
        base: Some(MsgBase { source_id: owner["node"].as_i64().unwrap(), ..Default::default() }),
        collection_id: env.collection_id,
        segment_id: 4711,
        channel: described.virtual_channel_names[0].clone(),
        field2_binlog_paths: vec![FieldBinlog { field_id: 100, binlogs, ..Default::default() }],
        ..Default::default()
    };
    env.leader.datacoord.save_binlog_paths(save).await.unwrap();
    env.cluster.wait_for_problem("save_rejected").await;

    let etcd = EtcdClient::new(&env.cluster.addrs(1).client);
    etcd.put("by-dev/config/minio/bucketName", "other", 0).await.unwrap();
    env.cluster.wait_for_problem("setting_ignored").await;
    env.ctl("config unset minio.bucketName").await;
    env.cluster.wait_for_end_of_problem("setting_ignored").await;
    for (number, kind) in [(8, WalName::Kafka), (9, WalName::Pulsar)] {
        let message_id = Some(MessageId { id: "1".into(), wal_name: kind.into() });
        let key = format!("by-dev/meta/streamingnode-meta/wal/by-dev-rootcoord-dml_{number}/consume-checkpoint");
        etcd.put(&key, RecoveryCheckpoint { message_id, time_tick: 1 }.encode_to_vec(), 0).await.unwrap();
    }
    env.cluster.wait_for_problem("log_mismatch").await;

    env.ctl("config set compaction.checkpoint_lag_max_ms=1000").await;
    env.set_role_power("streamingnode", Power::Paused).await;
    env.cluster.wait_for_problem("checkpoint_lag").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_that_cannot_be_deleted_and_a_node_that_does_not_report_are_problems() {
    let mut env = TestEnv::start_with(vec![("ROOST_OBJECT_STORAGE_GC_DROP_TOLERANCE_MS", "1".to_owned())], 20).await;
    env.create_index().await;
    env.insert(0..100, 0).await;
    env.flush().await;
    env.load().await;
    env.sim.power(QUERY[0], Power::Paused).await.unwrap();
    let follower = env.cluster.followers().await[0];
    env.cluster.transfer_to(follower).await;
    env.cluster.wait_for_problem("leader_starting").await;
    env.sim.power(QUERY[0], Power::Running).await.unwrap();

    env.ctl(&format!("collection drop {NAME}")).await;
    // A symlink loop makes the directory inaccessible even to root.
    let dir = env.store.path().join("insert_log");
    fs::remove_dir_all(&dir).unwrap();
    std::os::unix::fs::symlink(&dir, &dir).unwrap();
    soon("a run fails", async || {
        let output = env.cluster.ctl(&["gc", "run", "--wait"]).await;
        println!("{output:?}");
        output.stdout.contains("symbolic links").then_some(())
    })
    .await;
    env.cluster.wait_for_problem("gc_failing").await;
    fs::remove_file(dir).unwrap();
    env.ctl("--timeout 60s gc run --wait").await;
    env.cluster.wait_for_end_of_problem("gc_failing").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "these are problems only after a minute"]
async fn slowly_files_that_nodes_cannot_load_are_problems() {
    let mut env = TestEnv::start_with_flags(Vec::new(), 20, None, &[format!("--milvus-version={NEW}")]).await;
    env.create_index().await;
    env.load().await;
    let words = env.store.path().join("words.txt");
    fs::write(&words, "a").unwrap();
    env.ctl(&format!("file-resource add words {}", words.display())).await;
    fs::remove_file(words).unwrap();
    env.replace_nodes(&DATA, NEW).await;
    env.cluster.wait_for_problem("file_resources").await;
    env.ctl("file-resource remove words").await;
    env.cluster.wait_for_end_of_problem("file_resources").await;

    let workers = env.ctl("node list --role querynode").await;
    for worker in workers["nodes"].as_array().unwrap() {
        env.ctl(&format!("node freeze {}", worker["id"])).await;
    }
    env.insert(0..100, 0).await;
    env.flush().await;
    let is_stale = async || env.cluster.ctl(&["health"]).await.stdout.contains("outdated").then_some(());
    eventually("the searched segments are old", Duration::from_secs(180), is_stale).await;
    env.cluster.wait_for_problem("collection_stale").await;
}

async fn assert_problem_until_repaired(kind: &str, storage_version: i64, damage: fn(&Path)) {
    let mut env = storage_v3::start(storage_version).await;
    // Otherwise a sort could replace the segments.
    env.set_role_power("datanode", Power::Stopped).await;
    env.insert(0..100, 0).await;
    env.flush().await;
    let files = env.records().await.files;
    let contents = Vec::from_iter(files.iter().map(|file| fs::read(file).unwrap()));
    let scan = ["--timeout=60s", "gc", "run", "--dry-run", "--wait"];
    for file in &files {
        damage(file);
    }
    env.cluster.ctl(&scan).await;
    env.cluster.wait_for_problem(kind).await;
    for (file, content) in files.iter().zip(contents) {
        fs::write(file, content).unwrap();
    }
    env.cluster.ctl(&scan).await.ok();
    env.cluster.wait_for_end_of_problem(kind).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_file_is_a_problem_until_it_returns() {
    assert_problem_until_repaired("files_missing", V2, |file| fs::remove_file(file).unwrap()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_manifest_is_a_problem_until_it_is_restored() {
    let cut_manifest = |file: &Path| {
        if file.extension().is_some_and(|extension| extension == "avro") {
            let content = fs::read(file).unwrap();
            fs::write(file, &content[..content.len() / 2]).unwrap();
        }
    };
    assert_problem_until_repaired("storage_format", V3, cut_manifest).await;
}
