//! `roostctl import milvus` and `export milvus`, with the keys of a real cluster (`tests/takeover`) and a real etcd.

mod backups;
mod export;
mod import;
mod live;
mod preflight;
mod restart;
mod valve;

use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;
use std::process::Stdio;

use base64::prelude::*;
use prost::Message;
use roost_state_machine::pb::common::{MessageId, WalName};
use roost_state_machine::state::streaming::pchannel::RecoveryCheckpoint;
use serde_json::Value;
use tempfile::TempDir;
use tokio::net::TcpSocket;
use tokio::process::Child;

use crate::support::config::Settings;
use crate::support::ctl::{self, COMMAND_TIMEOUT};
use crate::support::etcd::{EtcdClient, RealEtcd};
use crate::support::{Cluster, CmdOutput};

const SESSION_ID_KEY: &str = "by-dev/meta/session/id";

/// Writes the recorded etcd snapshot into a directory, and returns its path.
fn write_snapshot(dir: &Path) -> String {
    let packed: &[u8] = include_bytes!("../../takeover/etcd.snapshot.gz");
    let mut bytes = Vec::new();
    flate2::read::GzDecoder::new(packed).read_to_end(&mut bytes).unwrap();
    let path = dir.join("etcd.db");
    std::fs::write(&path, bytes).unwrap();
    path.display().to_string()
}

/// Writes the recorded keys as they are after all processes have stopped, with Kafka in place of RocksMQ.
async fn fill(etcd: &RealEtcd) {
    let client = etcd.client();
    let puts = include_str!("../../takeover/keys.jsonl").lines().map(async |line| {
        let row: Value = serde_json::from_str(line).unwrap();
        let decoded = || BASE64_STANDARD.decode(row["base64"].as_str().unwrap()).unwrap();
        let value = row["text"].as_str().map_or_else(decoded, Vec::from);
        let key = row["key"].as_str().unwrap();
        if !key.contains("/session/") || !value.starts_with(b"{") {
            client.put(key, rewrite_for_kafka(key, value), 0).await.unwrap();
        }
    });
    futures::future::join_all(puts).await;
}

fn rewrite_for_kafka(key: &str, value: Vec<u8>) -> Vec<u8> {
    let message_id = Some(MessageId { id: "1".into(), wal_name: WalName::Kafka.into() });
    match key.rsplit('/').next().unwrap() {
        "mqtype" => b"kafka".to_vec(),
        "consume-checkpoint" => RecoveryCheckpoint { message_id, time_tick: 1 }.encode_to_vec(),
        _ => value,
    }
}

fn store_settings(store: &Path) -> Settings {
    vec![
        ("ROOST_OBJECT_STORAGE_KIND", "local".to_owned()),
        ("ROOST_OBJECT_STORAGE_ROOT_PATH", store.display().to_string()),
    ]
}

/// Returns an empty store, and a cluster that uses it.
async fn start_on_store(size: u64, settings: Settings) -> (TempDir, Cluster) {
    let store = tempfile::tempdir().unwrap();
    let cluster = Cluster::start_with(size, [store_settings(store.path()), settings].concat()).await;
    (store, cluster)
}

/// Returns a cluster whose object store has empty placeholders for the recorded cluster's files.
async fn start_with_files(size: u64, settings: Settings) -> (TempDir, Cluster) {
    let (store, cluster) = start_on_store(size, settings).await;
    let dry_run = format!("import milvus --dry-run --snapshot {}", write_snapshot(cluster.home()));
    create_missing_files(store.path(), &failure_report(run(&cluster, &dry_run).await, 1, "refused"));
    (store, cluster)
}

fn create_missing_files(store: &Path, report: &Value) {
    for name in report["files"]["missing"].as_array().unwrap() {
        let file = store.join(name.as_str().unwrap());
        std::fs::create_dir_all(file.parent().unwrap()).unwrap();
        std::fs::write(file, "").unwrap();
    }
}

/// Adds enough keys to need several batches and transactions. These keys are migrated unchanged.
async fn pad(etcd: &RealEtcd, mebibytes: u8) {
    let client = etcd.client();
    for number in 0..mebibytes * 2 {
        client
            .put(&format!("by-dev/meta/streamingnode-meta/wal/a/{number}"), vec![number; 500 << 10], 0)
            .await
            .unwrap();
    }
}

async fn all_keys(client: &EtcdClient) -> BTreeMap<String, Vec<u8>> {
    let rows = [client.get_prefix("by-dev/").await.unwrap(), client.get_prefix("woodpecker/").await.unwrap()].concat();
    rows.into_iter().map(|row| (String::from_utf8(row.key).unwrap(), row.value)).collect()
}

/// Starts roostctl with the arguments in `line`.
fn spawn_ctl(endpoints: &[String], line: &str) -> Child {
    let words: Vec<&str> = line.split(' ').chain(["-o", "json"]).collect();
    let mut command = ctl::command(endpoints, &words);
    command.env_remove("ROOSTCTL_ETCD_PASSWORD").stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

async fn wait_for_exit(child: Child) -> CmdOutput {
    CmdOutput::new(tokio::time::timeout(COMMAND_TIMEOUT, child.wait_with_output()).await.unwrap().unwrap())
}

async fn run(cluster: &Cluster, line: &str) -> CmdOutput {
    wait_for_exit(spawn_ctl(&cluster.endpoints(), line)).await
}

/// Runs roostctl with an endpoint that refuses connections.
async fn run_offline(line: &str) -> CmdOutput {
    let reserved = TcpSocket::new_v4().unwrap();
    reserved.bind(([127, 0, 0, 1], 0).into()).unwrap();
    wait_for_exit(spawn_ctl(&[reserved.local_addr().unwrap().to_string()], line)).await
}

/// Returns the report of a command that was refused with this code and this text.
#[track_caller]
fn failure_report(output: CmdOutput, code: i32, text: &str) -> Value {
    assert!(output.code == code && output.stderr.contains(text), "{output:?}");
    let report: Value = serde_json::from_str(&output.stdout).unwrap();
    assert_eq!(report["outcome"], "refused");
    report
}

/// Asserts that the cluster has the same collections as the recorded Milvus cluster.
async fn assert_recorded(cluster: &Cluster) {
    let expected: Value = serde_json::from_str(include_str!("../../takeover/expected.json")).unwrap();
    for database in ["default", "shop"] {
        for (name, collection) in expected[database]["collections"].as_object().unwrap() {
            let found = run(cluster, &format!("collection describe {name} --db {database}")).await.json();
            let id = collection["describe"]["collection_id"].to_string();
            assert_eq!(found["id"], id, "{found}");
        }
    }
    run(cluster, "user describe alice").await.ok();
    run(cluster, "doctor").await.ok();
}
