//! Measures linearizable reads through any node. Both gets and DescribeCollection are compared with etcd's gets.

use anyhow::Result;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use roost_state_machine::pb::etcd::api::RangeRequest;
use roost_state_machine::pb::etcd::api::kv_client::KvClient;
use roost_state_machine::pb::milvus::DescribeCollectionRequest;
use roost_state_machine::pb::milvus::milvus_service_client::MilvusServiceClient;
use tonic::Status;
use tonic::transport::Channel;

use super::collections;
use super::puts::{self, VALUE_BYTES};
use crate::cluster::{Cluster, Side};
use crate::connect::{ClientPool, connect_all};
use crate::env::BenchEnv;
use crate::load::{self, Client, RunLength};
use crate::milvus::check_status;
use crate::report::{Goal, Metric, Sample};

const CLIENTS: usize = 256;
const CONNECTIONS: usize = 8;
const KEYS: u64 = 10_000;
const COLLECTIONS: usize = 1000;

const GET: Metric = metric("linearizable get of 256 B", Goal::RatioAtLeast(2.0));
const GET_SINGLE: Metric = Metric { clients: 1, goal: Goal::RatioAtLeast(1.5), ..GET };
const GET_CPU: &str = "linearizable get of 256 B: servers' CPU";
const DESCRIBE: Metric = metric("DescribeCollection, 16 fields, over get", Goal::RatioAtLeast(1.5));

const fn metric(workload: &'static str, goal: Goal) -> Metric {
    Metric { workload, clients: CLIENTS as u64, unit: "reads/s", goal }
}

pub async fn run(env: &BenchEnv, side: Side) -> Result<Vec<Sample>> {
    let cluster = Cluster::start(env, side).await?;
    let channels = connect_all(cluster.endpoints(), CONNECTIONS).await?;
    let length = RunLength::Timed { warm_up: env.warm_up(), duration: env.duration() };
    puts::fill(&cluster, 0, KEYS).await?;
    let single = load::run(Getter::new_many(1, &channels), length, || cluster.cpu()).await?;
    let get = load::run(Getter::new_many(CLIENTS, &channels), length, || cluster.cpu()).await?;
    let describe = match side {
        Side::Etcd => Sample::throughput(DESCRIBE, &get),
        Side::Roost => {
            collections::create(&channels, COLLECTIONS).await?;
            let stats = load::run(Describer::new_many(CLIENTS, &channels), length, || cluster.cpu()).await?;
            Sample::throughput(DESCRIBE, &stats)
        }
    };
    Ok(vec![
        Sample::throughput(GET_SINGLE, &single),
        Sample::cpu(GET_CPU, GET_SINGLE, &single),
        Sample::throughput(GET, &get),
        Sample::cpu(GET_CPU, GET, &get),
        describe,
    ])
}

struct Getter {
    clients: ClientPool<KvClient<Channel>>,
    rng: SmallRng,
}

impl Getter {
    fn new_many(count: usize, channels: &[Channel]) -> Vec<Self> {
        let getter = |index| Getter {
            clients: ClientPool::new(channels, index, count, KvClient::new),
            rng: SmallRng::seed_from_u64(index as u64),
        };
        (0..count).map(getter).collect()
    }
}

impl Client for Getter {
    async fn call(&mut self) -> Result<(), Status> {
        let key = puts::key(self.rng.random_range(0..KEYS));
        let reply = self.clients.next().range(RangeRequest { key, ..Default::default() }).await?.into_inner();
        match reply.kvs.as_slice() {
            [kv] if kv.value.len() == VALUE_BYTES => Ok(()),
            other => Err(Status::data_loss(format!("a key has {} values", other.len()))),
        }
    }
}

struct Describer {
    clients: ClientPool<MilvusServiceClient<Channel>>,
    rng: SmallRng,
}

impl Describer {
    fn new_many(count: usize, channels: &[Channel]) -> Vec<Self> {
        let describer = |index| Describer {
            clients: ClientPool::new(channels, index, count, MilvusServiceClient::new),
            rng: SmallRng::seed_from_u64(index as u64),
        };
        (0..count).map(describer).collect()
    }
}

impl Client for Describer {
    async fn call(&mut self) -> Result<(), Status> {
        let collection_name = collections::name(self.rng.random_range(0..COLLECTIONS));
        let request = DescribeCollectionRequest { collection_name, ..Default::default() };
        let reply = self.clients.next().describe_collection(request).await?.into_inner();
        check_status(&reply.status.unwrap_or_default())
    }
}
