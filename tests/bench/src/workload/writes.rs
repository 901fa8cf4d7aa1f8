//! Measures replicated writes. Both puts and AlterCollection are compared with etcd's puts of the same size.

use anyhow::Result;
use roost_state_machine::pb::common::KeyValuePair;
use roost_state_machine::pb::milvus::AlterCollectionRequest;
use roost_state_machine::pb::milvus::milvus_service_client::MilvusServiceClient;
use tonic::Status;
use tonic::transport::Channel;

use super::collections;
use super::puts::{Putter, VALUE_BYTES};
use crate::cluster::Side;
use crate::connect::{ClientPool, connect_all};
use crate::env::BenchEnv;
use crate::full_log;
use crate::load::{Client, RunLength};
use crate::milvus::check_status;
use crate::report::{Goal, Metric, Sample};

pub const CONNECTIONS: usize = 8;
pub const KEYS: u64 = 10_000;
/// Number of collections whose properties are changed.
const COLLECTIONS: usize = 1000;

const PUT: &str = "put of 256 B";
const PUT_P99: &str = "put of 256 B: p99";
const PUT_CPU: &str = "put of 256 B: servers' CPU";
const CLIENTS: [usize; 3] = [1, 64, 256];
const ALTER: Metric = Metric {
    workload: "AlterCollection of a 256 B property over put",
    clients: 256,
    unit: "calls/s",
    goal: Goal::RatioAtLeast(1.0),
};

/// Returns the target for the rate of puts. A single client mostly waits for syncs, which take as long on both sides.
pub fn put_goal(clients: usize) -> Goal {
    Goal::RatioAtLeast(if clients == 1 { 1.3 } else { 2.0 })
}

pub async fn run(env: &BenchEnv, side: Side) -> Result<Vec<Sample>> {
    let cluster = full_log::start(env, side).await?;
    let channels = connect_all(cluster.endpoints(), CONNECTIONS).await?;
    let length = RunLength::Timed { warm_up: env.warm_up(), duration: env.duration() };
    let mut samples = Vec::new();
    for clients in CLIENTS {
        let stats = full_log::run(&cluster, Putter::new_many(clients, &channels, KEYS), length).await?;
        let rate = Metric { workload: PUT, clients: clients as u64, unit: "puts/s", goal: put_goal(clients) };
        let p99 = Metric { workload: PUT_P99, unit: "ms", goal: Goal::RatioAtMost(1.0), ..rate };
        samples.push(Sample::throughput(rate, &stats));
        samples.push(Sample::cpu(PUT_CPU, rate, &stats));
        samples.push(Sample::new(p99, stats.latency_ms(0.99)));
        if side == Side::Etcd && clients as u64 == ALTER.clients {
            samples.push(Sample::throughput(ALTER, &stats));
        }
    }
    if side == Side::Roost {
        collections::create(&channels, COLLECTIONS).await?;
        let clients = ALTER.clients as usize;
        let stats = full_log::run(&cluster, Alterer::new_many(clients, &channels), length).await?;
        samples.push(Sample::throughput(ALTER, &stats));
    }
    Ok(samples)
}

/// Sets a property of one collection after the other, to a new value each time.
struct Alterer {
    clients: ClientPool<MilvusServiceClient<Channel>>,
    index: usize,
    callers: usize,
    calls: usize,
}

impl Alterer {
    fn new_many(count: usize, channels: &[Channel]) -> Vec<Self> {
        let alterer = |index| Alterer {
            clients: ClientPool::new(channels, index, count, MilvusServiceClient::new),
            index,
            callers: count,
            calls: 0,
        };
        (0..count).map(alterer).collect()
    }
}

impl Client for Alterer {
    async fn call(&mut self) -> Result<(), Status> {
        self.calls += 1;
        // Two callers never change the same collection at the same time.
        let collection = (self.index + self.calls * self.callers) % COLLECTIONS;
        let value = format!("{:0VALUE_BYTES$}", self.calls);
        let request = AlterCollectionRequest {
            collection_name: collections::name(collection),
            properties: vec![KeyValuePair { key: "bench".to_owned(), value }],
            ..Default::default()
        };
        check_status(&self.clients.next().alter_collection(request).await?.into_inner())
    }
}
