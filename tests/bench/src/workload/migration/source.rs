//! The import source: an etcd that holds the keys of a stopped Milvus, and a snapshot of that etcd.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use futures::{StreamExt, TryStreamExt};
use roost_migration::KvSink;
use roost_state_machine::pb::etcd::api::kv_client::KvClient;
use roost_state_machine::pb::etcd::api::{PutRequest, RequestOp, TxnRequest, request_op};
use roost_state_machine::pb::store::IdCounter;
use roost_state_machine::state::engine::tables::ID_COUNTER;
use tempfile::TempDir;

use crate::cluster::wait_for_write;
use crate::connect::connect;
use crate::env::BenchEnv;
use crate::ports;
use crate::process::Server;
use crate::workload::data_coord::fixture;

/// A sorted segment has one binlog per column group.
const SAVES: i64 = 1;
const KEYS_PER_TXN: usize = 128;
const CONCURRENT_TXNS: usize = 64;
/// The largest quota that etcd recommends.
const QUOTA_BYTES: u64 = 8 << 30;

pub struct Source {
    pub endpoint: String,
    pub segments: usize,
    pub keys: usize,
    _server: Server,
    dir: TempDir,
}

impl Source {
    pub async fn start(env: &BenchEnv, collections: usize, segments_each: usize) -> Result<Self> {
        let dir = tempfile::Builder::new().prefix("roost-bench-").tempdir_in(&env.data_dir)?;
        let endpoint = format!("127.0.0.1:{}", ports::allocate()?);
        let mut server = start_etcd(env, dir.path(), &endpoint)?;
        wait_for_write(&mut server, &endpoint).await?;
        let puts = export_keys(collections, segments_each)?;
        let keys = puts.len();
        fill(&endpoint, puts).await?;
        Ok(Source { endpoint, segments: collections * segments_each, keys, _server: server, dir })
    }

    /// Returns the path of the file.
    pub fn save_snapshot(&self) -> Result<String> {
        let snapshot = self.dir.path().join("snapshot.db").display().to_string();
        let output =
            Command::new("etcdctl").args(["--endpoints", &self.endpoint, "snapshot", "save", &snapshot]).output()?;
        ensure!(output.status.success(), "etcdctl: {}", String::from_utf8_lossy(&output.stderr));
        Ok(snapshot)
    }
}

fn start_etcd(env: &BenchEnv, dir: &Path, endpoint: &str) -> Result<Server> {
    let peer = format!("http://127.0.0.1:{}", ports::allocate()?);
    let arguments = [
        format!("--listen-client-urls=http://{endpoint}"),
        format!("--advertise-client-urls=http://{endpoint}"),
        format!("--listen-peer-urls={peer}"),
        format!("--initial-advertise-peer-urls={peer}"),
        format!("--initial-cluster=default={peer}"),
        format!("--quota-backend-bytes={QUOTA_BYTES}"),
    ];
    Server::start("etcd", dir, &env.etcd.program, arguments)
}

fn export_keys(collections: usize, segments_each: usize) -> Result<Vec<PutRequest>> {
    let (mut state, _) = fixture::prepare(&vec![segments_each; collections], SAVES)?;
    let counter = IdCounter { next: fixture::segment_id(collections * segments_each), backup_ms: 0 };
    state.write(|txn| {
        ID_COUNTER.put(txn, &(), &counter);
        Ok(())
    })?;
    let mut puts = Vec::new();
    let mut write = |(key, value)| {
        puts.push(PutRequest { key, value, ..PutRequest::default() });
        Ok(())
    };
    let report = roost_migration::export(&state.view(), &mut KvSink::new("by-dev", &mut write))?;
    ensure!(report.refusals.is_empty(), "{:?}", report.refusals);
    Ok(puts)
}

async fn fill(endpoint: &str, puts: Vec<PutRequest>) -> Result<()> {
    let client = KvClient::new(connect(endpoint).await?);
    let operations = puts.into_iter().map(|put| RequestOp { request: Some(request_op::Request::RequestPut(put)) });
    let send = |success| {
        let mut client = client.clone();
        async move { client.txn(TxnRequest { success, ..TxnRequest::default() }).await.map(drop) }
    };
    let transactions = futures::stream::iter(operations).chunks(KEYS_PER_TXN).map(send);
    Ok(transactions.buffer_unordered(CONCURRENT_TXNS).try_collect().await?)
}
