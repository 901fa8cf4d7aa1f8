//! Compares one CreateCollection call to Roost with the etcd transactions that Milvus issues to create a collection.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::Result;
use roost_state_machine::pb::etcd::api::kv_client::KvClient;
use roost_state_machine::pb::etcd::api::request_op::Request;
use roost_state_machine::pb::etcd::api::{PutRequest, RequestOp, TxnRequest};
use tonic::Status;
use tonic::transport::Channel;

use super::collections;
use crate::cluster::Side;
use crate::connect::{ClientPool, connect_all};
use crate::env::{BenchEnv, Size};
use crate::full_log;
use crate::load::{Client, RunLength};
use crate::report::{Goal, Metric, Sample};

const CONNECTIONS: usize = 8;
const TARGETS: [(usize, f64); 3] = [(1, 7.0), (64, 5.0), (256, 5.0)];
/// Runs are short because a cluster accepts at most 65,536 collections.
const WARM_UP: Duration = Duration::from_secs(1);
const DURATION_FULL: Duration = Duration::from_secs(6);
const DURATION_QUICK: Duration = Duration::from_secs(4);

pub async fn run(env: &BenchEnv, side: Side) -> Result<Vec<Sample>> {
    let duration = if env.size == Size::Quick { DURATION_QUICK } else { DURATION_FULL };
    let length = RunLength::Timed { warm_up: WARM_UP, duration };
    let mut samples = Vec::new();
    for (clients, min_ratio) in TARGETS {
        let cluster = full_log::start(env, side).await?;
        let channels = connect_all(cluster.endpoints(), CONNECTIONS).await?;
        let stats = match side {
            Side::Roost => {
                let creators = collections::Creator::new_many(clients, &channels, 0);
                full_log::run(&cluster, creators, length).await?
            }
            Side::Etcd => full_log::run(&cluster, Proposer::new_many(clients, &channels), length).await?,
        };
        let metric = Metric {
            workload: "CreateCollection, 16 fields",
            clients: clients as u64,
            unit: "/s",
            goal: Goal::RatioAtLeast(min_ratio),
        };
        samples.push(Sample::throughput(metric, &stats));
    }
    Ok(samples)
}

/// Sends the seven etcd proposals that Milvus 2.3.5 makes, in sequence, for a collection with 16 fields and one shard.
/// They match Milvus in the number of keys and in the format and length of keys and values.
struct Proposer {
    clients: ClientPool<KvClient<Channel>>,
    next: Arc<AtomicU64>,
}

/// Milvus uses timestamps of the hybrid clock as ids.
const FIRST_ID: u64 = 470_636_957_711_728_734;
/// The user's 16 fields; Milvus adds two.
const FIELD_IDS: std::ops::Range<u64> = 100..116;
const SYSTEM_FIELD_IDS: std::ops::Range<u64> = 0..2;

impl Proposer {
    fn new_many(count: usize, channels: &[Channel]) -> Vec<Self> {
        let next = Arc::new(AtomicU64::new(FIRST_ID));
        let proposer =
            |index| Proposer { clients: ClientPool::new(channels, index, count, KvClient::new), next: next.clone() };
        (0..count).map(proposer).collect()
    }

    /// Writes a single key with a put, and several keys with a transaction.
    async fn propose(&mut self, mut puts: Vec<PutRequest>) -> Result<(), Status> {
        let client = self.clients.next();
        if puts.len() == 1 {
            client.put(puts.remove(0)).await?;
            return Ok(());
        }
        let operation = |put| RequestOp { request: Some(Request::RequestPut(put)) };
        let success = puts.into_iter().map(operation).collect();
        client.txn(TxnRequest { success, ..Default::default() }).await?;
        Ok(())
    }
}

impl Client for Proposer {
    async fn call(&mut self) -> Result<(), Status> {
        let id = self.next.fetch_add(2, Ordering::Relaxed);
        for puts in proposals(id) {
            self.propose(puts).await?;
        }
        Ok(())
    }
}

fn put(key: String, value_bytes: usize) -> PutRequest {
    PutRequest { key: key.into_bytes(), value: vec![b'v'; value_bytes], ..Default::default() }
}

/// Returns the puts for a key and for the timestamped snapshot copy that Milvus keeps of it.
fn with_snapshot(key: &str, ts: u64, value_bytes: usize) -> [PutRequest; 2] {
    [
        put(format!("by-dev/meta/root-coord/{key}"), value_bytes),
        put(format!("by-dev/meta/snapshots/root-coord/{key}_ts{ts}"), value_bytes),
    ]
}

fn proposals(id: u64) -> [Vec<PutRequest>; 7] {
    let partition = id + 1;
    let ts = id;
    let collection = format!("database/collection-info/1/{id}");
    let channel = format!("by-dev-rootcoord-dml_{}_{id}v0", id % 16);
    let mut children = with_snapshot(&format!("partitions/{id}/{partition}"), ts, 40).to_vec();
    for field in FIELD_IDS.chain(SYSTEM_FIELD_IDS) {
        children.extend(with_snapshot(&format!("fields/{id}/{field}"), ts, 33));
    }
    [
        with_snapshot(&collection, ts, 142).to_vec(),
        children,
        vec![put(format!("by-dev/meta/channelwatch/1/{channel}"), 721)],
        vec![put(format!("by-dev/meta/datacoord-meta/channel-removal/{channel}"), 11)],
        with_snapshot(&collection, ts, 140).to_vec(),
        vec![put(format!("by-dev/meta/channelwatch/1/{channel}"), 700)],
        vec![put(format!("by-dev/meta/datacoord-meta/channel-cp/{channel}"), 126)],
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_collection_is_seven_proposals_of_46_keys() {
        let counts: Vec<usize> = proposals(FIRST_ID).iter().map(Vec::len).collect();
        assert_eq!(counts, [2, 38, 1, 1, 2, 1, 1]);
    }
}
