//! QueryCoord with 10,000 loaded collections and a million segments, or a tenth of both, on 50 query nodes and 10
//! streaming nodes. The nodes have their data from the start, as after a change of leader. Roost only.

mod nodes;

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail, ensure};
use roost_core::pb::query::query_coord_client::QueryCoordClient;
use roost_core::pb::query::{GetShardLeadersRequest, SegmentLoadInfo};
use roost_core::pb::serving::serving_client::ServingClient;
use roost_core::pb::serving::{ListRecoveriesRequest, SetBalanceRequest};
use roost_core::pb::store::{self, WorkerRole};
use roost_core::state::tables::STREAMING;
use roost_core::state::*;
use tokio::runtime::{Builder, Handle, Runtime};
use tonic::Status;
use tonic::transport::Channel;

use super::data_coord::fixture::{self, Home};
use super::data_coord::writer::{Segments, Writer};
use super::data_coord::{OF_EACH, collections, metric};
use crate::connect::connect;
use crate::lab::Lab;
use crate::load::{self, Amount, Client, Outcome};
use crate::milvus::accepted;
use crate::offline::{State, VECTOR_FIELD};
use crate::report::{Metric, Sample};
use crate::{metrics, stand_in};
use nodes::Nodes;

/// The workers have the server ids from 1. The streaming nodes follow, and then one data node.
const WORKERS: i64 = 50;
const STREAMERS: i64 = 10;
const CLIENTS: [u64; 2] = [1, 4];
const REPEATS: usize = 9;
const PATIENCE: Duration = Duration::from_secs(600);

const ROUND: Metric = metric("round over all loaded collections, median", 0, "ms", 300.0);
const FLUSHED: Metric = metric("segment flushed, until it is sorted, loaded and searched, slowest", 1, "s", 1.0);
const REPLANNED: Metric = metric("query node killed, until all its segments are planned anew", 0, "s", 1.0);

/// The runtime of the node that is killed. Its connections end with it.
struct Victim(Option<Runtime>);

impl Drop for Victim {
    fn drop(&mut self) {
        self.0.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

pub async fn run(lab: &Lab) -> Result<Vec<Sample>> {
    let (mut state, homes) = fixture::prepare(&vec![OF_EACH; collections(lab)], 1)?;
    let (nodes, count) = (Nodes::default(), homes.len() * OF_EACH);
    let victim = register(&mut state, &nodes)?;
    homes.iter().zip(0..).try_for_each(|(home, number)| load(&mut state, &nodes, home, number))?;
    let streaming = store::Streaming { ever_enabled: true, announced: true, ..state.view().streaming()? };
    state.write(|txn| {
        STREAMING.put(txn, &(), &streaming);
        Ok(())
    })?;
    let mut cluster = fixture::start(lab, "", state).await?;
    let (began, leader) = (Instant::now(), cluster.leader().await?);
    let (http, channel) = (cluster.http()[leader].clone(), connect(&cluster.internal()[leader]).await?);
    rounds_beyond(&http, 1.0).await?;
    eprintln!("    the leader has checked {count} segments after {:.0?}", began.elapsed());
    fixture::rest(&cluster).await?;

    let segments = Arc::new(Segments { homes, owner: fixture::OWNER, next: count.into() });
    let mut samples = Vec::new();
    for clients in CLIENTS {
        let proxies = (0..clients).map(|_| Proxy(QueryCoordClient::new(channel.clone()), segments.clone())).collect();
        let amount = Amount::For { warm_up: lab.warm_up(), measured: lab.measured() };
        let asked = load::run(proxies, amount, || cluster.cpu()).await?;
        let sample = Sample::new(metric("GetShardLeaders, p99", clients, "ms", 2.0), asked.latency_ms(0.99));
        samples.push(sample.with_note(&format!("{:.0}/s", asked.per_second())));
    }
    let round = rounds(&http, ServingClient::new(channel.clone())).await?;
    let flushed = flushes(&nodes, Writer::new(channel.clone(), segments)).await?;
    let replanned = kill(victim, ServingClient::new(channel)).await?;
    let note = format!("{count} segments; the leader used {} MiB", cluster.server(leader).peak_bytes()? >> 20);
    samples.extend([round.with_note(&note), flushed, replanned]);
    Ok(samples)
}

/// Starts the nodes, and writes their sessions.
fn register(state: &mut State, nodes: &Nodes) -> Result<Victim> {
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let (own, victim) = (runtime.handle().clone(), Victim(Some(runtime)));
    state.apply(Command::Worker(WorkerCommand::SetPrefix { root: "by-dev".to_owned() }))?;
    for id in 1..=WORKERS + STREAMERS + 1 {
        let (nodes, runtime) = (nodes.clone(), if id == 1 { own.clone() } else { Handle::current() });
        let address = stand_in::serve(&runtime, move |method, request| {
            nodes.lock().answer(id, method, request).map_err(|error| Status::invalid_argument(error.to_string()))
        })?;
        let role = if id > WORKERS + STREAMERS { WorkerRole::DataNode } else { WorkerRole::QueryNode };
        let label = (id > WORKERS).then(|| ("STREAMING-EMBEDDED".to_owned(), "1".to_owned()));
        state.apply(Command::Worker(WorkerCommand::Register(RegisterWorker {
            request: id.to_le_bytes().into(),
            role: role.into(),
            address,
            version: roost_core::MILVUS_VERSION.to_owned(),
            hostname: String::new(),
            labels: label.into_iter().collect(),
            capacity: None,
            ttl_s: limits::MAX_WORKER_TTL_S,
        })))?;
    }
    Ok(victim)
}

/// Loads a collection as the default policy does: each of its two vchannels on one half of the workers.
fn load(state: &mut State, nodes: &Nodes, home: &Home, number: i64) -> Result<()> {
    let (collection_id, delegator) = (home.collection_id, |shard: i64| WORKERS + 1 + (2 * number + shard) % STREAMERS);
    for (&segment_id, own) in home.segments.iter().zip(0_i64..) {
        let (insert_channel, index_infos) =
            (home.vchannels[own as usize % 2].clone(), vec![nodes::index(home.index_id, segment_id + 1)]);
        let info = SegmentLoadInfo { segment_id, collection_id, insert_channel, index_infos, ..Default::default() };
        nodes.lock().load(delegator(own % 2), 1 + (number + own) % WORKERS, info);
    }
    let (replicas, fields) = (vec![DEFAULT_GROUP.to_owned()], vec![100, VECTOR_FIELD]);
    state.apply(Command::Load(LoadCommand::Collection(LoadCollection { collection_id, replicas, fields, ts: 1 })))?;
    let id = state.view().load(collection_id)?.context("not loaded")?.replicas[0].id;
    let mut delegators: Vec<_> =
        home.vchannels.iter().zip(0..).map(|(name, at)| (name.clone(), delegator(at), true)).collect();
    delegators.sort();
    let channels = delegators.iter().map(|(name, ..)| name.clone()).collect();
    state.apply(Command::Serving(ServingCommand::Record(RecordServing {
        collection_id,
        load_ts: 1,
        target: Some(ServedTarget { version: 1, channels, partitions: vec![home.partition_id] }),
        waiting: None,
        replicas: Some(vec![ServedReplica { id, delegators, ..Default::default() }]),
    })))?;
    Ok(())
}

async fn until<T>(what: &str, mut look: impl AsyncFnMut() -> Result<Option<T>>) -> Result<T> {
    let began = Instant::now();
    while began.elapsed() < PATIENCE {
        tokio::time::sleep(Duration::from_millis(400)).await;
        if let Some(found) = look().await? {
            return Ok(found);
        }
    }
    bail!("{what}: not within {PATIENCE:?}")
}

/// Waits until more rounds than these have ended and no order is open. Returns their number and the last duration.
async fn rounds_beyond(http: &str, known: f64) -> Result<(f64, Duration)> {
    until("a round", async || {
        let text = metrics::read(http).await?;
        let value = |name: &str| metrics::value(&text, &format!("roost_serving_{name}"));
        let (rounds, took) = (value("rounds_total")?, Duration::from_secs_f64(value("round_seconds")?));
        Ok((rounds > known && value("orders")? == 0.0).then_some((rounds, took)))
    })
    .await
}

/// A round begins when the balance is resumed.
async fn rounds(http: &str, mut operator: ServingClient<Channel>) -> Result<Sample> {
    let mut durations = Vec::new();
    for _ in 0..REPEATS {
        operator.set_balance(SetBalanceRequest { policy: None, suspended: Some(true) }).await?;
        let (known, _) = rounds_beyond(http, 0.0).await?;
        operator.set_balance(SetBalanceRequest { policy: None, suspended: Some(false) }).await?;
        durations.push(rounds_beyond(http, known).await?.1);
    }
    Ok(Sample::new(ROUND, Outcome::of(durations, Duration::ZERO).latency_ms(0.5)))
}

async fn flushes(nodes: &Nodes, mut writer: Writer) -> Result<Sample> {
    let mut delays = Vec::new();
    for _ in 0..REPEATS {
        writer.create().await?;
        let began = Instant::now();
        writer.save(fixture::SAVES).await?;
        delays.push(until("a new target", async || Ok(nodes.lock().grew_at.take())).await? - began);
    }
    let delays = Outcome::of(delays, Duration::ZERO);
    let note = format!("median {:.0} ms", delays.latency_ms(0.5));
    Ok(Sample::new(FLUSHED, delays.latency_ms(1.0) / 1000.0).with_note(&note))
}

async fn kill(victim: Victim, mut operator: ServingClient<Channel>) -> Result<Sample> {
    let killed_ms = SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis() as u64;
    drop(victim);
    let recovery = until("the recovery", async || {
        let all = operator.list_recoveries(ListRecoveriesRequest {}).await?.into_inner().recoveries;
        Ok(all.into_iter().find(|one| one.node == 1 && one.completed_ms >= killed_ms))
    });
    let recovery = recovery.await?;
    ensure!(recovery.planned_ms >= killed_ms, "{recovery:?}");
    let seconds = |ms: u64| (ms - killed_ms) as f64 / 1000.0;
    let note = format!("{} segments, all searched after {:.1} s", recovery.segments, seconds(recovery.completed_ms));
    Ok(Sample::new(REPLANNED, seconds(recovery.planned_ms)).with_note(&note))
}

struct Proxy(QueryCoordClient<Channel>, Arc<Segments>);

impl Client for Proxy {
    async fn call(&mut self) -> Result<(), Status> {
        let collection_id = self.1.homes[rand::random_range(0..self.1.homes.len())].collection_id;
        let found = self.0.get_shard_leaders(GetShardLeadersRequest { collection_id, ..Default::default() }).await?;
        accepted(&found.into_inner().status.unwrap_or_default())
    }
}
