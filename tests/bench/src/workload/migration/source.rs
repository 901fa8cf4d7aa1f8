//! An etcd with the keys of a Milvus that has stopped, and its snapshot.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use futures::{StreamExt, TryStreamExt};
use roost_core::pb::etcd::api::kv_client::KvClient;
use roost_core::pb::etcd::api::{PutRequest, RequestOp, TxnRequest, request_op};
use roost_core::pb::store::IdCounter;
use roost_core::state::tables::ID_COUNTER;
use roost_migration::Target;
use tempfile::TempDir;

use crate::cluster::wait_for_write;
use crate::connect::connect;
use crate::lab::Lab;
use crate::ports;
use crate::process::Server;
use crate::workload::data_coord::{OF_EACH, fixture};

/// A sorted segment has one file for each group of columns.
const SAVES: i64 = 1;
const KEYS_OF_A_TRANSACTION: usize = 128;
const TRANSACTIONS_AT_ONCE: usize = 64;
/// The most that etcd recommends.
const QUOTA_BYTES: u64 = 8 << 30;

pub struct Source {
    pub endpoint: String,
    pub snapshot: String,
    pub segments: usize,
    pub keys: usize,
    _server: Server,
    _home: TempDir,
}

impl Source {
    pub async fn start(lab: &Lab, collections: usize) -> Result<Self> {
        let home = tempfile::Builder::new().prefix("roost-bench-").tempdir_in(&lab.data)?;
        let endpoint = format!("127.0.0.1:{}", ports::free()?);
        let mut server = start_etcd(lab, home.path(), &endpoint)?;
        wait_for_write(&mut server, &endpoint).await?;
        let puts = exported(collections)?;
        let keys = puts.len();
        fill(&endpoint, puts).await?;
        let snapshot = home.path().join("snapshot.db").display().to_string();
        let saved = Command::new("etcdctl").args(["--endpoints", &endpoint, "snapshot", "save", &snapshot]).output()?;
        ensure!(saved.status.success(), "etcdctl: {}", String::from_utf8_lossy(&saved.stderr));
        Ok(Source { endpoint, snapshot, segments: collections * OF_EACH, keys, _server: server, _home: home })
    }
}

fn start_etcd(lab: &Lab, home: &Path, endpoint: &str) -> Result<Server> {
    let peer = format!("http://127.0.0.1:{}", ports::free()?);
    let arguments = [
        format!("--listen-client-urls=http://{endpoint}"),
        format!("--advertise-client-urls=http://{endpoint}"),
        format!("--listen-peer-urls={peer}"),
        format!("--initial-advertise-peer-urls={peer}"),
        format!("--initial-cluster=default={peer}"),
        format!("--quota-backend-bytes={QUOTA_BYTES}"),
    ];
    Server::start("etcd", home, &lab.etcd.program, arguments)
}

fn exported(collections: usize) -> Result<Vec<PutRequest>> {
    let (mut state, _) = fixture::prepare(&vec![OF_EACH; collections], SAVES)?;
    let counter = IdCounter { next: fixture::segment_id(collections * OF_EACH), backup_ms: 0 };
    state.write(|txn| {
        ID_COUNTER.put(txn, &(), &counter);
        Ok(())
    })?;
    let mut puts = Vec::new();
    let mut write = |(key, value)| {
        puts.push(PutRequest { key, value, ..PutRequest::default() });
        Ok(())
    };
    let report = roost_migration::export(&state.view(), &mut Target::new("by-dev", &mut write))?;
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
    let transactions = futures::stream::iter(operations).chunks(KEYS_OF_A_TRANSACTION).map(send);
    Ok(transactions.buffer_unordered(TRANSACTIONS_AT_ONCE).try_collect().await?)
}
