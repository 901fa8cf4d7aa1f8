//! Compares searches and inserts through a Roost node with the same requests sent directly to the proxy. The proxy is a
//! stub that reads each request completely and responds immediately. Roost only.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use roost_state_machine::pb::milvus::milvus_service_client::MilvusServiceClient;
use roost_state_machine::pb::milvus::{InsertRequest, MutationResult, SearchRequest};
use tokio::runtime::Handle;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic::{Request, Status};
use tonic_prost::ProstCodec;

use crate::cluster::{Cluster, Side};
use crate::connect::connect;
use crate::env::{BenchEnv, Size};
use crate::load::{self, Client, LoadStats, RunLength};
use crate::milvus::check_status;
use crate::report::{Goal, Metric, Sample};
use crate::stub_server;

/// A vector of 768 dimensions.
const SEARCH_BYTES: usize = 3 << 10;
const INSERT_BYTES: usize = 8 << 20;
const INSERT_CLIENTS: usize = 4;
/// Number of rounds. Each round measures both with and without Roost.
const ROUNDS_FULL: usize = 9;
const ROUNDS_QUICK: usize = 5;
const ROUND_TIME: Duration = Duration::from_secs(1);
const READY_TIMEOUT: Duration = Duration::from_secs(30);

const SEARCH: Metric = Metric {
    workload: "search through Roost: added to the proxy's own time, median",
    clients: 1,
    unit: "ms",
    goal: Goal::OursAtMost(0.3),
};
const INSERT: Metric = Metric {
    workload: "inserts of 8 MiB through Roost, as a part of those made directly",
    clients: INSERT_CLIENTS as u64,
    unit: "",
    goal: Goal::OursAtLeast(0.8),
};

struct SearchClient(MilvusServiceClient<Channel>, SearchRequest);

impl Client for SearchClient {
    async fn call(&mut self) -> Result<(), Status> {
        self.0.search(self.1.clone()).await.map(drop)
    }
}

/// Avoids the generated client, whose extra copy of each request would mask part of Roost's overhead.
struct InsertClient(Grpc<Channel>, InsertRequest);

impl Client for InsertClient {
    async fn call(&mut self) -> Result<(), Status> {
        self.0.ready().await.map_err(|error| Status::from_error(error.into()))?;
        let path = PathAndQuery::from_static("/milvus.proto.milvus.MilvusService/Insert");
        let response = self.0.unary(Request::new(self.1.clone()), path, ProstCodec::<_, MutationResult>::default());
        let status = response.await?.into_inner().status;
        check_status(&status.unwrap_or_default())
    }
}

pub async fn run(env: &BenchEnv) -> Result<Vec<Sample>> {
    // An empty message is a successful status.
    let proxy = stub_server::serve(&Handle::current(), |_, _| Ok(Vec::new()))?;
    let settings = format!("milvus: {{ proxy_addresses: [\"{proxy}\"] }}\n");
    let cluster = Cluster::start_with(env, Side::Roost, &settings).await?;
    let node = cluster.endpoints()[0].clone();
    tokio::time::timeout(READY_TIMEOUT, wait_for_proxy(&node)).await.context("the node did not find the proxy")??;

    let rounds = if env.size == Size::Quick { ROUNDS_QUICK } else { ROUNDS_FULL };
    let mut overheads = Vec::new();
    let mut ratios = Vec::new();
    for _ in 0..rounds {
        let direct = run_searches(&proxy).await?;
        let via_roost = run_searches(&node).await?;
        overheads.push(via_roost.latency_ms(0.5) - direct.latency_ms(0.5));
        let direct = run_inserts(&proxy).await?;
        let via_roost = run_inserts(&node).await?;
        ratios.push(via_roost.per_second() / direct.per_second());
    }
    Ok(vec![Sample::new(SEARCH, median(overheads)), Sample::new(INSERT, median(ratios))])
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// Waits until the node forwards a search. Before that it rejects the call, because the collection does not exist.
async fn wait_for_proxy(node: &str) -> Result<()> {
    let mut client = MilvusServiceClient::new(connect(node).await?);
    while client.search(search_request()).await?.into_inner().status.is_some_and(|status| status.code != 0) {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}

fn search_request() -> SearchRequest {
    SearchRequest { collection_name: "x".repeat(SEARCH_BYTES), ..SearchRequest::default() }
}

async fn run_searches(address: &str) -> Result<LoadStats> {
    measure(vec![SearchClient(MilvusServiceClient::new(connect(address).await?), search_request())]).await
}

async fn run_inserts(address: &str) -> Result<LoadStats> {
    let request = InsertRequest { collection_name: "x".repeat(INSERT_BYTES), ..InsertRequest::default() };
    let mut clients = Vec::new();
    for _ in 0..INSERT_CLIENTS {
        clients.push(InsertClient(Grpc::new(connect(address).await?), request.clone()));
    }
    measure(clients).await
}

async fn measure<C: Client>(clients: Vec<C>) -> Result<LoadStats> {
    let length = RunLength::Timed { warm_up: ROUND_TIME / 4, duration: ROUND_TIME };
    let stats = load::run(clients, length, || Ok(Duration::ZERO)).await?;
    ensure!(stats.per_second() > 1.0, "fewer than one call a second");
    Ok(stats)
}
