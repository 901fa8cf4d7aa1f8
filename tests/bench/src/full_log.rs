//! Fills the logs. A cluster that has run for a while has a full log: old entries are purged while new ones are
//! appended. By default Roost keeps a GiB, which takes a minute or two to write, so it is configured to keep less. etcd
//! keeps a number of entries, which any load reaches quickly.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use rand::RngExt;
use roost_core::pb::admin::StatusRequest;
use roost_core::pb::admin::admin_client::AdminClient;
use roost_core::pb::etcd::api::compare::{CompareResult, CompareTarget, TargetUnion};
use roost_core::pb::etcd::api::kv_client::KvClient;
use roost_core::pb::etcd::api::request_op::Request;
use roost_core::pb::etcd::api::{Compare, PutRequest, RequestOp, TxnRequest};
use tokio::task::JoinSet;
use tonic::transport::Channel;

use crate::cluster::{Cluster, Side};
use crate::connect::{connect, connect_all};
use crate::lab::Lab;
use crate::load::{self, Amount, Client, Outcome};

/// Settings for Roost: a sixteenth of the defaults. This is still several times the size of a table in memory, so that
/// an entry is in a table file long before it is purged.
pub const SETTINGS: &str = "raft: { keep_log_bytes: 67108864, snapshot_log_bytes: 16777216 }\n";
pub const KEPT: &str = "64 MiB instead of 1 GiB";

/// etcd accepts requests of up to 1.5 MiB.
const ENTRY_BYTES: usize = 1 << 20;
const FILLERS: usize = 6;
const FULL_IN: Duration = Duration::from_secs(120);
/// The disk counts as idle once all nodes together write no more than this in the given time.
const AT_REST_BYTES: u64 = 1 << 20;
const AT_REST_FOR: Duration = Duration::from_secs(1);

/// Starts three nodes of either side, Roost's with a full log.
pub async fn start(lab: &Lab, side: Side) -> Result<Cluster> {
    let cluster = Cluster::start_with(lab, side, SETTINGS).await?;
    fill(&cluster).await?;
    Ok(cluster)
}

/// Waits until every node of Roost purges its log and has written all resulting data. Does nothing for etcd.
pub async fn fill(cluster: &Cluster) -> Result<()> {
    if cluster.internal().is_empty() {
        return Ok(());
    }
    let (purging, started) = (Purging::watch(cluster).await?, Instant::now());
    let mut fillers = JoinSet::new();
    for channel in connect_all(cluster.endpoints(), FILLERS).await? {
        fillers.spawn(write_entries(channel));
    }
    while purging.went_on(cluster).await? == Some(false) {
        if let Some(ended) = fillers.try_join_next() {
            ended??;
        }
        if started.elapsed() > FULL_IN {
            bail!("the log is not purged after {FULL_IN:?} of writing");
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    fillers.shutdown().await;
    let mut written = cluster.written_bytes()?;
    loop {
        tokio::time::sleep(AT_REST_FOR).await;
        let before = std::mem::replace(&mut written, cluster.written_bytes()?);
        if written - before <= AT_REST_BYTES {
            break;
        }
        if started.elapsed() > FULL_IN {
            bail!("the nodes still write to their disks {FULL_IN:?} after the log began to be filled");
        }
    }
    eprintln!("    the log is full after {:.1} s", started.elapsed().as_secs_f64());
    Ok(())
}

/// Sends transactions whose comparison fails: they fill the log and leave nothing in the key space.
async fn write_entries(channel: Channel) -> Result<()> {
    let mut client = KvClient::new(channel);
    let never = Compare {
        result: CompareResult::Greater as i32,
        target: CompareTarget::Version as i32,
        key: b"bench/never".to_vec(),
        target_union: Some(TargetUnion::Version(0)),
        ..Default::default()
    };
    // Random, so that the log's tables are as large on the disk as the log's nominal size.
    let mut value = vec![0; ENTRY_BYTES];
    rand::rng().fill(&mut value[..]);
    let put = PutRequest { key: never.key.clone(), value, ..Default::default() };
    let success = vec![RequestOp { request: Some(Request::RequestPut(put)) }];
    let request = TxnRequest { compare: vec![never], success, ..Default::default() };
    loop {
        client.txn(request.clone()).await?;
    }
}

/// Checks whether Roost's nodes purge their logs.
pub struct Purging {
    /// The first entry of each node's log when the check began.
    first: Vec<u64>,
}

impl Purging {
    /// Starts the check.
    pub async fn watch(cluster: &Cluster) -> Result<Self> {
        Ok(Purging { first: first_entries(cluster).await? })
    }

    /// Returns whether every node has purged entries since the start of the check, or `None` for etcd.
    pub async fn went_on(&self, cluster: &Cluster) -> Result<Option<bool>> {
        let now = first_entries(cluster).await?;
        Ok((!now.is_empty()).then(|| self.first.iter().zip(&now).all(|(before, now)| before < now)))
    }
}

/// Returns the first entry in the log of each Roost node, or 0 before the first purge.
pub async fn first_entries(cluster: &Cluster) -> Result<Vec<u64>> {
    let mut first = Vec::new();
    for address in cluster.internal() {
        let status = AdminClient::new(connect(address).await?).status(StatusRequest {}).await?;
        first.push(status.into_inner().first_log_index);
    }
    Ok(first)
}

/// Runs a load on such a cluster, and records whether the log was purged during the load.
pub async fn run<C: Client>(cluster: &Cluster, clients: Vec<C>, amount: Amount) -> Result<Outcome> {
    let purging = Purging::watch(cluster).await?;
    let mut outcome = load::run(clients, amount, || cluster.cpu()).await?;
    outcome.purged = purging.went_on(cluster).await?;
    Ok(outcome)
}
