//! Measures writes other than the usual put: small and large values, hot and scattered keys, transactions and leases.

use anyhow::Result;
use roost_state_machine::pb::etcd::api::compare::{CompareResult, CompareTarget, TargetUnion};
use roost_state_machine::pb::etcd::api::kv_client::KvClient;
use roost_state_machine::pb::etcd::api::lease_client::LeaseClient;
use roost_state_machine::pb::etcd::api::request_op::Request;
use roost_state_machine::pb::etcd::api::{
    Compare, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RequestOp, TxnRequest,
};
use tonic::Status;
use tonic::transport::Channel;

use super::puts::{self, Putter, VALUE_BYTES};
use super::writes::{CONNECTIONS, KEYS};
use crate::cluster::{Cluster, ClusterOptions, Side};
use crate::connect::connect_all;
use crate::env::BenchEnv;
use crate::load::{self, Client, RunLength};
use crate::report::{Goal, Metric, Sample};

const CLIENTS: usize = 256;
/// More large values at once would only wait in the clients' buffers.
const CLIENTS_OF_LARGE_VALUES: usize = 16;
/// Large values exceed etcd's default quota within seconds.
const ETCD_FLAGS: [&str; 1] = ["--quota-backend-bytes=8589934592"];
const TXN_PUTS: u64 = 4;
const LEASE_TTL_S: i64 = 60;

/// The name, clients, keys and value bytes of each load of puts.
const PUTS: [(&str, usize, u64, usize); 6] = [
    ("put of 64 B", CLIENTS, KEYS, 64),
    ("put of 4 KiB", CLIENTS, KEYS, 4 << 10),
    ("put of 64 KiB", CLIENTS_OF_LARGE_VALUES, 1000, 64 << 10),
    ("put of 1 MiB", CLIENTS_OF_LARGE_VALUES, 100, 1 << 20),
    ("put of 256 B, one key", CLIENTS, 1, VALUE_BYTES),
    ("put of 256 B, each to a new key", CLIENTS, 1_000_000_000_000, VALUE_BYTES),
];

pub async fn run(env: &BenchEnv, side: Side) -> Result<Vec<Sample>> {
    let mut samples = Vec::new();
    for (name, clients, keys, bytes) in PUTS {
        let putters = |channels: &[Channel]| Putter::with_value_bytes(clients, channels, keys, bytes);
        samples.push(measure(env, side, name, putters).await?);
    }
    let swappers = |channels: &[Channel]| for_each_client(channels, Swapper::new);
    samples.push(measure(env, side, "transaction: compare and four puts", swappers).await?);
    let holders = |channels: &[Channel]| for_each_client(channels, |channel, index| LeaseHolder { channel, index });
    samples.push(measure(env, side, "lease: grant, put and revoke", holders).await?);
    Ok(samples)
}

fn for_each_client<C>(channels: &[Channel], client: impl Fn(Channel, u64) -> C) -> Vec<C> {
    channels.iter().cycle().take(CLIENTS).zip(0..).map(|(channel, index)| client(channel.clone(), index)).collect()
}

/// Each load gets a new cluster, so that none pays for the compactions of another.
async fn measure<C: Client>(
    env: &BenchEnv,
    side: Side,
    workload: &'static str,
    clients: impl Fn(&[Channel]) -> Vec<C>,
) -> Result<Sample> {
    let options = ClusterOptions { etcd_flags: &ETCD_FLAGS, ..ClusterOptions::default() };
    let cluster = Cluster::launch(env, side, options).await?;
    let clients = clients(&connect_all(cluster.endpoints(), CONNECTIONS).await?);
    let metric = Metric { workload, clients: clients.len() as u64, unit: "calls/s", goal: Goal::RatioAtLeast(1.0) };
    let length = RunLength::Timed { warm_up: env.warm_up(), duration: env.duration() };
    Ok(Sample::throughput(metric, &load::run(clients, length, || cluster.cpu()).await?))
}

/// Writes its own keys if the first has the expected version.
struct Swapper {
    client: KvClient<Channel>,
    first_key: u64,
    version: i64,
}

impl Swapper {
    fn new(channel: Channel, index: u64) -> Self {
        Swapper { client: KvClient::new(channel), first_key: index * TXN_PUTS, version: 0 }
    }
}

impl Client for Swapper {
    async fn call(&mut self) -> Result<(), Status> {
        let compare = Compare {
            result: CompareResult::Equal as i32,
            target: CompareTarget::Version as i32,
            key: puts::key(self.first_key),
            target_union: Some(TargetUnion::Version(self.version)),
            ..Default::default()
        };
        let put = |key| RequestOp { request: Some(Request::RequestPut(random_put(key))) };
        let success = (self.first_key..self.first_key + TXN_PUTS).map(put).collect();
        let reply = self.client.txn(TxnRequest { compare: vec![compare], success, ..Default::default() }).await?;
        self.version += 1;
        if reply.get_ref().succeeded { Ok(()) } else { Err(Status::data_loss("the key has another version")) }
    }
}

/// Registers and leaves, as a short session does.
struct LeaseHolder {
    channel: Channel,
    index: u64,
}

impl Client for LeaseHolder {
    async fn call(&mut self) -> Result<(), Status> {
        let mut leases = LeaseClient::new(self.channel.clone());
        let id = leases.lease_grant(LeaseGrantRequest { ttl: LEASE_TTL_S, id: 0 }).await?.into_inner().id;
        KvClient::new(self.channel.clone()).put(PutRequest { lease: id, ..random_put(self.index) }).await?;
        leases.lease_revoke(LeaseRevokeRequest { id }).await.map(drop)
    }
}

fn random_put(key: u64) -> PutRequest {
    PutRequest { key: puts::key(key), value: rand::random::<[u8; VALUE_BYTES]>().to_vec(), ..Default::default() }
}
