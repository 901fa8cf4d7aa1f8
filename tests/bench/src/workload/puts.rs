//! Clients that put keys, both for measurements and to pre-populate the key space.

use anyhow::Result;
use rand::RngExt;
use rand::rngs::SmallRng;
use roost_state_machine::pb::etcd::api::kv_client::KvClient;
use roost_state_machine::pb::etcd::api::request_op::Request;
use roost_state_machine::pb::etcd::api::{PutRequest, RequestOp, TxnRequest};
use tonic::Status;
use tonic::transport::Channel;

use crate::cluster::Cluster;
use crate::connect::{ClientPool, connect_all};
use crate::load::{self, Client, RunLength};

pub const VALUE_BYTES: usize = 256;
/// Number of puts per transaction when pre-populating. etcd accepts up to 128.
const FILL_BATCH: u64 = 100;
const FILLERS: usize = 16;

pub fn key(index: u64) -> Vec<u8> {
    format!("bench/{index:012}").into_bytes()
}

fn put(index: u64, value: &[u8]) -> PutRequest {
    PutRequest { key: key(index), value: value.to_vec(), ..Default::default() }
}

/// Overwrites random keys among the first `keys`.
pub struct Putter {
    clients: ClientPool<KvClient<Channel>>,
    keys: u64,
    rng: SmallRng,
    value: Vec<u8>,
}

impl Putter {
    /// Returns `count` callers that use the given connections.
    pub fn new_many(count: usize, channels: &[Channel], keys: u64) -> Vec<Self> {
        Self::with_value_bytes(count, channels, keys, VALUE_BYTES)
    }

    pub fn with_value_bytes(count: usize, channels: &[Channel], keys: u64, bytes: usize) -> Vec<Self> {
        let putter = |index| Putter {
            clients: ClientPool::new(channels, index, count, KvClient::new),
            keys,
            // With a fixed seed, each run would repeat the keys and values of the one before.
            rng: rand::make_rng(),
            value: vec![0; bytes],
        };
        (0..count).map(putter).collect()
    }
}

impl Client for Putter {
    async fn call(&mut self) -> Result<(), Status> {
        let key = self.rng.random_range(0..self.keys);
        // Random data does not compress, so the Raft log takes its nominal size on disk.
        self.rng.fill(&mut self.value[..]);
        self.clients.next().put(put(key, &self.value)).await?;
        Ok(())
    }
}

/// Puts its share of the keys, many in each transaction.
struct Filler {
    client: KvClient<Channel>,
    next: u64,
    step: u64,
    end: u64,
    value: Vec<u8>,
}

impl Client for Filler {
    async fn call(&mut self) -> Result<(), Status> {
        let keys = self.next..(self.next + FILL_BATCH).min(self.end);
        self.next += self.step;
        let operation = |key| RequestOp { request: Some(Request::RequestPut(put(key, &self.value))) };
        let success: Vec<RequestOp> = keys.map(operation).collect();
        if !success.is_empty() {
            self.client.txn(TxnRequest { success, ..Default::default() }).await?;
        }
        Ok(())
    }
}

/// Puts the keys `from..to`.
pub async fn fill(cluster: &Cluster, from: u64, to: u64) -> Result<()> {
    let channels = connect_all(cluster.endpoints(), FILLERS).await?;
    let step = FILL_BATCH * FILLERS as u64;
    // Each client writes every 16th batch, with one call per batch.
    let calls = (to - from).div_ceil(step);
    let mut tasks = tokio::task::JoinSet::new();
    for (index, channel) in channels.into_iter().enumerate() {
        let filler = Filler {
            client: KvClient::new(channel),
            next: from + FILL_BATCH * index as u64,
            step,
            end: to,
            value: vec![b'v'; VALUE_BYTES],
        };
        tasks.spawn(async move {
            load::run(vec![filler], RunLength::Calls(calls), || Ok(std::time::Duration::ZERO)).await.map(drop)
        });
    }
    while let Some(result) = tasks.join_next().await {
        result??;
    }
    Ok(())
}
