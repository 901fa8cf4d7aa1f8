//! Calls RootCoord directly, as Milvus nodes do. It is the only coordinator whose session key is published. Compares
//! the leader of three Roost nodes with Milvus' mixcoord on a three-node etcd.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::Result;
use prost::Message;
use roost_state_machine::pb::common::{MsgBase, MsgType, Status as MilvusStatus};
use roost_state_machine::pb::milvus::{
    CreateCollectionRequest, DescribeCollectionRequest, HasCollectionRequest, ShowCollectionsRequest,
};
use roost_state_machine::pb::rootcoord::AllocTimestampRequest;
use roost_state_machine::pb::rootcoord::root_coord_client::RootCoordClient;
use tonic::transport::Channel;
use tonic::{Request, Status};

use super::machine::Pinger;
use crate::cluster::Side;
use crate::connect::{ClientPool, connect_all};
use crate::deployment::{Deployment, Topology};
use crate::env::{BenchEnv, Size};
use crate::load::{self, Client, LoadStats, RunLength};
use crate::milvus::{check_status, schema};
use crate::report::{Goal, Metric, Sample};

pub const CLIENTS: usize = 16;
const CONNECTIONS: usize = 8;
/// Number of existing collections for calls other than CreateCollection and ShowCollections.
const EXISTING: u64 = 100;
/// Number of measured creations. Few, because Milvus becomes slower with every collection.
const CREATES_FULL: u64 = 400;
const CREATES_QUICK: u64 = 150;
/// Number of collections that ShowCollections returns.
const LISTED_FULL: u64 = 2000;
const LISTED_QUICK: u64 = 500;

/// The measured reads, with the required multiple of Milvus' rate.
const READS: [(Call, &str, f64); 3] = [
    (Call::Describe, "RootCoord DescribeCollection", 3.0),
    (Call::Has, "RootCoord HasCollection", 1.5),
    (Call::Timestamp, "RootCoord AllocTimestamp", 1.5),
];
/// A call that costs little more than an empty RPC cannot be many times faster than in Milvus. For such a call, it is
/// enough to reach `MIN_EMPTY_RATIO` of the empty RPC rate.
const EMPTY_RATIO_LABELS: [&str; 3] = [
    "RootCoord DescribeCollection over empty RPC",
    "RootCoord HasCollection over empty RPC",
    "RootCoord AllocTimestamp over empty RPC",
];
const MIN_EMPTY_RATIO: f64 = 0.8;

const fn metric(workload: &'static str, unit: &'static str, goal: Goal) -> Metric {
    Metric { workload, clients: CLIENTS as u64, unit, goal }
}

pub async fn run(env: &BenchEnv, side: Side) -> Result<Vec<Sample>> {
    let deployment = Deployment::start(env, side, Topology::ONE_OF_EACH).await?;
    let channels = connect_all(&[deployment.coordinator().await?], CONNECTIONS).await?;
    let quick = env.size == Size::Quick;
    let length = RunLength::Timed { warm_up: env.warm_up(), duration: env.duration() };
    let mut samples = Vec::new();

    measure(&channels, Call::Create { prefix: "exists" }, RunLength::Calls(EXISTING)).await?;
    let created = if quick { CREATES_QUICK } else { CREATES_FULL };
    let stats = measure(&channels, Call::Create { prefix: "created" }, RunLength::Calls(created)).await?;
    samples.push(Sample::throughput(metric("RootCoord CreateCollection", "/s", Goal::RatioAtLeast(10.0)), &stats));
    let rates = read_rates(&channels, length).await?;
    for ((_, workload, min_ratio), stats) in READS.into_iter().zip(&rates) {
        samples.push(Sample::throughput(metric(workload, "/s", Goal::RatioAtLeast(min_ratio)), stats));
    }
    let listed = if quick { LISTED_QUICK } else { LISTED_FULL };
    measure(&channels, Call::Create { prefix: "listed" }, RunLength::Calls(listed - EXISTING - created)).await?;
    let stats = measure(&channels, Call::Show, length).await?;
    let show = metric("RootCoord ShowCollections", "/s", Goal::RatioAtLeast(5.0));
    samples.push(Sample::throughput(show, &stats).with_note(&format!("{listed} collections")));

    if side == Side::Roost {
        let empty = load::run(Pinger::new_many(CLIENTS, &channels), length, || Ok(Duration::ZERO)).await?;
        for (workload, stats) in EMPTY_RATIO_LABELS.into_iter().zip(&rates) {
            let ratio = metric(workload, "x", Goal::OursAtLeast(MIN_EMPTY_RATIO));
            samples.push(Sample::new(ratio, stats.per_second() / empty.per_second()));
        }
    }
    deployment.finish(samples)
}

/// Returns the rate of each of [`READS`]. The first [`EXISTING`] collections must exist.
pub async fn read_rates(channels: &[Channel], length: RunLength) -> Result<Vec<LoadStats>> {
    let mut rates = Vec::new();
    for (call, ..) in READS {
        rates.push(measure(channels, call, length).await?);
    }
    Ok(rates)
}

/// Returns the rates of DescribeCollection and ShowCollections. The first [`EXISTING`] collections must exist.
pub async fn describe_and_list(channels: &[Channel], length: RunLength) -> Result<[LoadStats; 2]> {
    let describe = measure(channels, Call::Describe, length).await?;
    Ok([describe, measure(channels, Call::Show, length).await?])
}

/// Creates collections with two fields. [`read_rates`] reads the first ones.
pub async fn create(channels: &[Channel], prefix: &'static str, count: u64) -> Result<LoadStats> {
    measure(channels, Call::Create { prefix }, RunLength::Calls(count)).await
}

async fn measure(channels: &[Channel], call: Call, length: RunLength) -> Result<LoadStats> {
    load::run(Caller::new_many(channels, call), length, || Ok(Duration::ZERO)).await
}

#[derive(Clone, Copy)]
enum Call {
    Create { prefix: &'static str },
    Describe,
    Has,
    Timestamp,
    Show,
}

/// Repeats one kind of call, cycling through the collections.
struct Caller {
    clients: ClientPool<RootCoordClient<Channel>>,
    call: Call,
    next: Arc<AtomicU64>,
}

impl Caller {
    fn new_many(channels: &[Channel], call: Call) -> Vec<Self> {
        let next = Arc::new(AtomicU64::new(0));
        let caller = |index| Caller {
            clients: ClientPool::new(channels, index, CLIENTS, RootCoordClient::new),
            call,
            next: next.clone(),
        };
        (0..CLIENTS).map(caller).collect()
    }
}

fn name(prefix: &str, number: u64) -> String {
    format!("{prefix}_{number:06}")
}

fn base(kind: MsgType) -> Option<MsgBase> {
    Some(MsgBase { msg_type: kind as i32, ..Default::default() })
}

/// Adds the `cluster` header, because a Milvus coordinator accepts only calls from its own cluster.
fn with_cluster<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("cluster", tonic::metadata::MetadataValue::from_static("by-dev"));
    request
}

fn check(status: Option<MilvusStatus>) -> Result<(), Status> {
    check_status(&status.unwrap_or_default())
}

impl Client for Caller {
    async fn call(&mut self) -> Result<(), Status> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let existing = name("exists", number % EXISTING);
        let client = self.clients.next();
        match self.call {
            Call::Create { prefix } => {
                let name = name(prefix, number);
                let request = CreateCollectionRequest {
                    base: base(MsgType::CreateCollection),
                    db_name: "default".to_owned(),
                    schema: schema(&name).encode_to_vec(),
                    collection_name: name,
                    shards_num: 1,
                    ..Default::default()
                };
                check_status(&client.create_collection(with_cluster(request)).await?.into_inner())
            }
            Call::Describe => {
                let request = DescribeCollectionRequest {
                    base: base(MsgType::DescribeCollection),
                    db_name: "default".to_owned(),
                    collection_name: existing,
                    ..Default::default()
                };
                check(client.describe_collection(with_cluster(request)).await?.into_inner().status)
            }
            Call::Has => {
                let request = HasCollectionRequest {
                    base: base(MsgType::HasCollection),
                    db_name: "default".to_owned(),
                    collection_name: existing.clone(),
                    ..Default::default()
                };
                let reply = client.has_collection(with_cluster(request)).await?.into_inner();
                if !reply.value {
                    return Err(Status::not_found(existing));
                }
                check(reply.status)
            }
            Call::Timestamp => {
                let request = AllocTimestampRequest { base: base(MsgType::RequestTso), count: 1, ..Default::default() };
                check(client.alloc_timestamp(with_cluster(request)).await?.into_inner().status)
            }
            Call::Show => {
                let request = ShowCollectionsRequest {
                    base: base(MsgType::ShowCollections),
                    db_name: "default".to_owned(),
                    ..Default::default()
                };
                check(client.show_collections(with_cluster(request)).await?.into_inner().status)
            }
        }
    }
}
