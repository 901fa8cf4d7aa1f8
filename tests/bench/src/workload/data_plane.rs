//! Calls about rows through a node of Roost, compared with the same calls directly to the proxy. The proxy is
//! simulated: it reads each request completely and answers at once. Roost only.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use roost_core::pb::milvus::milvus_service_client::MilvusServiceClient;
use roost_core::pb::milvus::{InsertRequest, MutationResult, SearchRequest};
use tokio::runtime::Handle;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic::{Request, Status};
use tonic_prost::ProstCodec;

use crate::cluster::{Cluster, Side};
use crate::connect::connect;
use crate::lab::{Lab, Size};
use crate::load::{self, Amount, Client, Outcome};
use crate::milvus::accepted;
use crate::report::{Goal, Metric, Sample};
use crate::stand_in;

/// A vector of 768 dimensions.
const SEARCH_BYTES: usize = 3 << 10;
const INSERT_BYTES: usize = 8 << 20;
const INSERTING: usize = 4;
/// Number of rounds with and without Roost, in turn.
const ROUNDS_FULL: usize = 9;
const ROUNDS_QUICK: usize = 5;
const ROUND: Duration = Duration::from_secs(1);
const READY_IN: Duration = Duration::from_secs(30);

const SEARCH: Metric = Metric {
    workload: "search through Roost: added to the proxy's own time, median",
    clients: 1,
    unit: "ms",
    goal: Goal::OursAtMost(0.3),
};
const INSERT: Metric = Metric {
    workload: "inserts of 8 MiB through Roost, as a part of those made directly",
    clients: INSERTING as u64,
    unit: "",
    goal: Goal::OursAtLeast(0.8),
};

struct Searching(MilvusServiceClient<Channel>, SearchRequest);

impl Client for Searching {
    async fn call(&mut self) -> Result<(), Status> {
        self.0.search(self.1.clone()).await.map(drop)
    }
}

/// Does without the generated client, whose further copy of each request would hide a part of Roost's cost.
struct Inserting(Grpc<Channel>, InsertRequest);

impl Client for Inserting {
    async fn call(&mut self) -> Result<(), Status> {
        self.0.ready().await.map_err(|error| Status::from_error(error.into()))?;
        let path = PathAndQuery::from_static("/milvus.proto.milvus.MilvusService/Insert");
        let answer = self.0.unary(Request::new(self.1.clone()), path, ProstCodec::<_, MutationResult>::default());
        let status = answer.await?.into_inner().status;
        accepted(&status.unwrap_or_default())
    }
}

pub async fn run(lab: &Lab) -> Result<Vec<Sample>> {
    // An empty message is a successful status.
    let proxy = stand_in::serve(&Handle::current(), |_, _| Ok(Vec::new()))?;
    let settings = format!("milvus: {{ proxy_addresses: [\"{proxy}\"] }}\n");
    let cluster = Cluster::start_with(lab, Side::Roost, &settings).await?;
    let node = cluster.endpoints()[0].clone();
    tokio::time::timeout(READY_IN, found(&node)).await.context("the node did not find the proxy")??;

    let rounds = if lab.size == Size::Quick { ROUNDS_QUICK } else { ROUNDS_FULL };
    let (mut added, mut parts) = (Vec::new(), Vec::new());
    for _ in 0..rounds {
        let (directly, through) = (searches(&proxy).await?, searches(&node).await?);
        added.push(through.latency_ms(0.5) - directly.latency_ms(0.5));
        let (directly, through) = (inserts(&proxy).await?, inserts(&node).await?);
        parts.push(through.per_second() / directly.per_second());
    }
    Ok(vec![Sample::new(SEARCH, median(added)), Sample::new(INSERT, median(parts))])
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// Waits until the node forwards a search. Before that it rejects the call, because the collection does not exist.
async fn found(node: &str) -> Result<()> {
    let mut client = MilvusServiceClient::new(connect(node).await?);
    while client.search(search()).await?.into_inner().status.is_some_and(|status| status.code != 0) {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}

fn search() -> SearchRequest {
    SearchRequest { collection_name: "x".repeat(SEARCH_BYTES), ..SearchRequest::default() }
}

async fn searches(address: &str) -> Result<Outcome> {
    measured(vec![Searching(MilvusServiceClient::new(connect(address).await?), search())]).await
}

async fn inserts(address: &str) -> Result<Outcome> {
    let request = InsertRequest { collection_name: "x".repeat(INSERT_BYTES), ..InsertRequest::default() };
    let mut clients = Vec::new();
    for _ in 0..INSERTING {
        clients.push(Inserting(Grpc::new(connect(address).await?), request.clone()));
    }
    measured(clients).await
}

async fn measured<C: Client>(clients: Vec<C>) -> Result<Outcome> {
    let amount = Amount::For { warm_up: ROUND / 4, measured: ROUND };
    let outcome = load::run(clients, amount, || Ok(Duration::ZERO)).await?;
    ensure!(outcome.per_second() > 1.0, "fewer than one call a second");
    Ok(outcome)
}
