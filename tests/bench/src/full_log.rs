//! Fills Roost's Raft log before a measurement. A long-running cluster has a full Raft log: old entries are purged
//! while new ones are appended. By default Roost retains 1 GiB, which takes long to write, so short workloads
//! lower that limit. etcd retains a fixed number of entries, which any load reaches quickly.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use rand::RngExt;
use roost_state_machine::pb::admin::StatusRequest;
use roost_state_machine::pb::admin::admin_client::AdminClient;
use roost_state_machine::pb::etcd::api::compare::{CompareResult, CompareTarget, TargetUnion};
use roost_state_machine::pb::etcd::api::kv_client::KvClient;
use roost_state_machine::pb::etcd::api::request_op::Request;
use roost_state_machine::pb::etcd::api::{Compare, PutRequest, RequestOp, TxnRequest};
use tokio::task::JoinSet;
use tonic::transport::Channel;

use crate::cluster::{Cluster, Side};
use crate::connect::{connect, connect_all};
use crate::env::BenchEnv;
use crate::load::{self, Client, LoadStats, RunLength};

/// A sixteenth of Roost's default limits, which is still several of the log's segments.
pub const SETTINGS: &str = "raft: { keep_log_bytes: 67108864, snapshot_log_bytes: 16777216 }\n";
pub const RETENTION_NOTE: &str = "64 MiB instead of 1 GiB, except in minutes 1 to 4";

/// etcd accepts requests of up to 1.5 MiB.
const ENTRY_BYTES: usize = 1 << 20;
const FILLERS: usize = 6;
const FILL_TIMEOUT: Duration = Duration::from_secs(120);
/// The disk counts as idle once all nodes together write at most this much within `IDLE_WINDOW`.
const IDLE_MAX_BYTES: u64 = 1 << 20;
const IDLE_WINDOW: Duration = Duration::from_secs(1);

/// Starts a three-node cluster and, for Roost, fills its Raft log.
pub async fn start(env: &BenchEnv, side: Side) -> Result<Cluster> {
    let cluster = Cluster::start_with(env, side, SETTINGS).await?;
    fill(&cluster).await?;
    Ok(cluster)
}

/// Writes until every Roost node purges its Raft log, then waits for the disk to be idle. Does nothing for etcd.
pub async fn fill(cluster: &Cluster) -> Result<()> {
    if cluster.internal().is_empty() {
        return Ok(());
    }
    let tracker = PurgeTracker::start(cluster).await?;
    let started = Instant::now();
    let mut fillers = JoinSet::new();
    for channel in connect_all(cluster.endpoints(), FILLERS).await? {
        fillers.spawn(write_entries(channel));
    }
    while tracker.has_purged(cluster).await? == Some(false) {
        if let Some(result) = fillers.try_join_next() {
            result??;
        }
        if started.elapsed() > FILL_TIMEOUT {
            bail!("the log is not purged after {FILL_TIMEOUT:?} of writing");
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    fillers.shutdown().await;
    let mut written = cluster.written_bytes()?;
    loop {
        tokio::time::sleep(IDLE_WINDOW).await;
        let before = std::mem::replace(&mut written, cluster.written_bytes()?);
        if written - before <= IDLE_MAX_BYTES {
            break;
        }
        if started.elapsed() > FILL_TIMEOUT {
            bail!("the nodes still write to their disks {FILL_TIMEOUT:?} after the log began to be filled");
        }
    }
    eprintln!("    the log is full after {:.1} s", started.elapsed().as_secs_f64());
    Ok(())
}

/// Sends transactions whose comparison fails, so they fill the Raft log but leave nothing in the key space.
async fn write_entries(channel: Channel) -> Result<()> {
    let mut client = KvClient::new(channel);
    let always_false = Compare {
        result: CompareResult::Greater as i32,
        target: CompareTarget::Version as i32,
        key: b"bench/never".to_vec(),
        target_union: Some(TargetUnion::Version(0)),
        ..Default::default()
    };
    // Random data does not compress, so the Raft log takes its nominal size on disk.
    let mut value = vec![0; ENTRY_BYTES];
    rand::rng().fill(&mut value[..]);
    let put = PutRequest { key: always_false.key.clone(), value, ..Default::default() };
    let success = vec![RequestOp { request: Some(Request::RequestPut(put)) }];
    let request = TxnRequest { compare: vec![always_false], success, ..Default::default() };
    loop {
        client.txn(request.clone()).await?;
    }
}

/// Detects whether Roost's nodes purge their Raft logs.
pub struct PurgeTracker {
    /// Each node's first Raft log index when tracking began.
    initial: Vec<u64>,
}

impl PurgeTracker {
    pub async fn start(cluster: &Cluster) -> Result<Self> {
        Ok(PurgeTracker { initial: first_log_indexes(cluster).await? })
    }

    /// Returns whether every node has purged entries since tracking began, or `None` for etcd.
    pub async fn has_purged(&self, cluster: &Cluster) -> Result<Option<bool>> {
        let now = first_log_indexes(cluster).await?;
        Ok((!now.is_empty()).then(|| self.initial.iter().zip(&now).all(|(before, now)| before < now)))
    }
}

/// Returns the first Raft log index of each Roost node, which is 0 before the first purge.
pub async fn first_log_indexes(cluster: &Cluster) -> Result<Vec<u64>> {
    let mut first_indexes = Vec::new();
    for address in cluster.internal() {
        let status = AdminClient::new(connect(address).await?).status(StatusRequest {}).await?;
        first_indexes.push(status.into_inner().first_log_index);
    }
    Ok(first_indexes)
}

/// Runs a load on a cluster with a full Raft log, and records whether entries were purged during the run.
pub async fn run<C: Client>(cluster: &Cluster, clients: Vec<C>, length: RunLength) -> Result<LoadStats> {
    let tracker = PurgeTracker::start(cluster).await?;
    let mut stats = load::run(clients, length, || cluster.cpu()).await?;
    stats.purged = tracker.has_purged(cluster).await?;
    Ok(stats)
}
