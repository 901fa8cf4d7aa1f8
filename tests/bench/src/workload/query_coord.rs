//! Measures QueryCoord with 10,000 loaded collections and a million segments (a tenth with `--quick`) on 50 query nodes
//! and 10 streaming nodes. The nodes start with their data loaded, as after a leader change. Roost only.

mod nodes;

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail, ensure};
use nodes::{SERVED_VERSION, SimNodes};
use roost_state_machine::pb::query::query_coord_client::QueryCoordClient;
use roost_state_machine::pb::query::{GetShardLeadersRequest, SegmentLoadInfo};
use roost_state_machine::pb::serving::serving_client::ServingClient;
use roost_state_machine::pb::serving::{ListRecoveriesRequest, SetBalanceRequest};
use roost_state_machine::pb::store::{self, WorkerRole};
use roost_state_machine::state::cluster::worker::SetWorkerPrefix;
use roost_state_machine::state::engine::limits;
use roost_state_machine::state::engine::tables::STREAMING;
use roost_state_machine::state::*;
use tokio::runtime::{Builder, Handle, Runtime};
use tonic::Status;
use tonic::transport::Channel;

use super::data_coord::fixture::{self, CollectionMeta};
use super::data_coord::writer::{Writer, WriterContext};
use super::data_coord::{SEGMENTS_EACH, collection_count, metric};
use crate::connect::connect;
use crate::env::BenchEnv;
use crate::load::{self, Client, LoadStats, RunLength};
use crate::milvus::check_status;
use crate::offline::{OfflineState, VECTOR_FIELD};
use crate::report::{Metric, Sample};
use crate::{metrics, stub_server};

/// Server ids start at 1 with the workers (query nodes), followed by the streaming nodes and one data node.
const WORKERS: i64 = 50;
const STREAMERS: i64 = 10;
const CLIENTS: [u64; 2] = [1, 4];
const REPEATS: usize = 9;
const TIMEOUT: Duration = Duration::from_secs(600);
/// The deliberate delay of a handoff would hide the cost of a flush.
const SETTINGS: &str = "query: { handoff_delay_ms: 0 }\n";

const ROUND: Metric = metric("round over all loaded collections, median", 0, "ms", 300.0);
const FLUSH: Metric = metric("segment flushed, until it is sorted, loaded and searched, slowest", 1, "s", 1.0);
const REPLAN: Metric = metric("query node killed, until all its segments are planned anew", 0, "s", 1.0);

/// The runtime of the node to be killed. Dropping it closes the node's connections.
struct Victim(Option<Runtime>);

impl Drop for Victim {
    fn drop(&mut self) {
        self.0.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

pub async fn run(env: &BenchEnv) -> Result<Vec<Sample>> {
    let (mut state, metas) = fixture::prepare(&vec![SEGMENTS_EACH; collection_count(env)], 1)?;
    let nodes = SimNodes::default();
    let count = metas.len() * SEGMENTS_EACH;
    let victim = register(&mut state, &nodes)?;
    metas.iter().zip(0..).try_for_each(|(meta, number)| load_collection(&mut state, &nodes, meta, number))?;
    let streaming = store::Streaming { ever_enabled: true, announced: true, ..state.view().streaming()? };
    state.write(|txn| {
        STREAMING.put(txn, &(), &streaming);
        Ok(())
    })?;
    let mut cluster = fixture::start(env, SETTINGS, state).await?;
    let started = Instant::now();
    let leader = cluster.leader().await?;
    let http = cluster.http()[leader].clone();
    let channel = connect(&cluster.internal()[leader]).await?;
    wait_for_round(&http, 1.0).await?;
    eprintln!("    the leader has checked {count} segments after {:.0?}", started.elapsed());
    fixture::wait_until_idle(&cluster).await?;

    let ctx = Arc::new(WriterContext { collections: metas, owner: fixture::OWNER, next: count.into() });
    let mut samples = Vec::new();
    for clients in CLIENTS {
        let proxies = (0..clients).map(|_| ProxyClient(QueryCoordClient::new(channel.clone()), ctx.clone())).collect();
        let length = RunLength::Timed { warm_up: env.warm_up(), duration: env.duration() };
        let stats = load::run(proxies, length, || cluster.cpu()).await?;
        let sample = Sample::new(metric("GetShardLeaders, p99", clients, "ms", 2.0), stats.latency_ms(0.99));
        samples.push(sample.with_note(&format!("{:.0}/s", stats.per_second())));
    }
    let round = measure_rounds(&http, ServingClient::new(channel.clone())).await?;
    let flush = measure_flushes(&nodes, Writer::new(channel.clone(), ctx)).await?;
    let replan = measure_failover(victim, ServingClient::new(channel)).await?;
    let note = format!("{count} segments; the leader used {} MiB", cluster.server(leader).peak_bytes()? >> 20);
    samples.extend([round.with_note(&note), flush, replan]);
    Ok(samples)
}

/// Starts the simulated nodes and registers their sessions.
fn register(state: &mut OfflineState, nodes: &SimNodes) -> Result<Victim> {
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let victim_rt = runtime.handle().clone();
    let victim = Victim(Some(runtime));
    state.apply(Command::Worker(WorkerCommand::SetPrefix(SetWorkerPrefix { root: "by-dev".to_owned() })))?;
    for id in 1..=WORKERS + STREAMERS + 1 {
        let nodes = nodes.clone();
        let runtime = if id == 1 { victim_rt.clone() } else { Handle::current() };
        let address = stub_server::serve(&runtime, move |method, request| {
            nodes.lock().handle(id, method, request).map_err(|error| Status::invalid_argument(error.to_string()))
        })?;
        let role = if id > WORKERS + STREAMERS { WorkerRole::DataNode } else { WorkerRole::QueryNode };
        let label = (id > WORKERS).then(|| ("STREAMING-EMBEDDED".to_owned(), "1".to_owned()));
        state.apply(Command::Worker(WorkerCommand::Register(RegisterWorker {
            request: id.to_le_bytes().into(),
            role: role.into(),
            address,
            version: roost_milvus::MILVUS_VERSION.to_owned(),
            hostname: String::new(),
            labels: label.into_iter().collect(),
            capacity: None,
            ttl_s: limits::MAX_WORKER_TTL_S,
        })))?;
    }
    Ok(victim)
}

/// Loads a collection as the default policy does: each of its two vchannels on one half of the workers.
fn load_collection(state: &mut OfflineState, nodes: &SimNodes, meta: &CollectionMeta, number: i64) -> Result<()> {
    let collection_id = meta.collection_id;
    let delegator = |shard: i64| WORKERS + 1 + (2 * number + shard) % STREAMERS;
    for (&segment_id, ordinal) in meta.segments.iter().zip(0_i64..) {
        let insert_channel = meta.vchannels[ordinal as usize % 2].clone();
        let index_infos = vec![nodes::index(meta.index_id, segment_id + 1)];
        let info = SegmentLoadInfo { segment_id, collection_id, insert_channel, index_infos, ..Default::default() };
        nodes.lock().load(delegator(ordinal % 2), 1 + (number + ordinal) % WORKERS, info);
    }
    let replicas = vec![DEFAULT_GROUP.to_owned()];
    let fields = vec![100, VECTOR_FIELD];
    state.apply(Command::Load(LoadCommand::Collection(LoadCollection { collection_id, replicas, fields, ts: 1 })))?;
    let id = state.view().load(collection_id)?.context("not loaded")?.replicas[0].id;
    let mut delegators: Vec<_> =
        meta.vchannels.iter().zip(0..).map(|(name, shard)| (name.clone(), delegator(shard), true)).collect();
    delegators.sort();
    let channels = delegators.iter().map(|(name, ..)| name.clone()).collect();
    state.apply(Command::Serving(ServingCommand::Record(RecordServing {
        collection_id,
        load_ts: 1,
        target: Some(ServedTarget { version: SERVED_VERSION, channels, partitions: vec![meta.partition_id] }),
        waiting: None,
        replicas: Some(vec![ServedReplica { id, delegators, ..Default::default() }]),
    })))?;
    Ok(())
}

async fn poll_until<T>(what: &str, mut poll: impl AsyncFnMut() -> Result<Option<T>>) -> Result<T> {
    let started = Instant::now();
    while started.elapsed() < TIMEOUT {
        tokio::time::sleep(Duration::from_millis(400)).await;
        if let Some(value) = poll().await? {
            return Ok(value);
        }
    }
    bail!("{what}: not within {TIMEOUT:?}")
}

/// Waits for more than `baseline` completed rounds and no pending task. Returns the round count and the last duration.
async fn wait_for_round(http: &str, baseline: f64) -> Result<(f64, Duration)> {
    poll_until("a round", async || {
        let text = metrics::read(http).await?;
        let value = |name: &str| metrics::value(&text, &format!("roost_serving_{name}"));
        let rounds = value("rounds_total")?;
        let elapsed = Duration::from_secs_f64(value("round_seconds")?);
        Ok((rounds > baseline && value("orders")? == 0.0).then_some((rounds, elapsed)))
    })
    .await
}

/// Triggers each round by suspending and then resuming the balancer.
async fn measure_rounds(http: &str, mut operator: ServingClient<Channel>) -> Result<Sample> {
    let mut durations = Vec::new();
    for _ in 0..REPEATS {
        operator.set_balance(SetBalanceRequest { policy: None, suspended: Some(true) }).await?;
        let (baseline, _) = wait_for_round(http, 0.0).await?;
        operator.set_balance(SetBalanceRequest { policy: None, suspended: Some(false) }).await?;
        durations.push(wait_for_round(http, baseline).await?.1);
    }
    Ok(Sample::new(ROUND, LoadStats::new(durations, Duration::ZERO).latency_ms(0.5)))
}

async fn measure_flushes(nodes: &SimNodes, mut writer: Writer) -> Result<Sample> {
    let mut delays = Vec::new();
    for _ in 0..REPEATS {
        writer.alloc_segment().await?;
        let started = Instant::now();
        writer.save(fixture::SAVES).await?;
        delays.push(poll_until("a new target", async || Ok(nodes.lock().target_grew_at.take())).await? - started);
    }
    let delays = LoadStats::new(delays, Duration::ZERO);
    let note = format!("median {:.0} ms", delays.latency_ms(0.5));
    Ok(Sample::new(FLUSH, delays.latency_ms(1.0) / 1000.0).with_note(&note))
}

async fn measure_failover(victim: Victim, mut operator: ServingClient<Channel>) -> Result<Sample> {
    let killed_ms = SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis() as u64;
    drop(victim);
    let recovery = poll_until("the recovery", async || {
        let recoveries = operator.list_recoveries(ListRecoveriesRequest {}).await?.into_inner().recoveries;
        Ok(recoveries.into_iter().find(|recovery| recovery.node == 1 && recovery.completed_ms >= killed_ms))
    });
    let recovery = recovery.await?;
    ensure!(recovery.planned_ms >= killed_ms, "{recovery:?}");
    let seconds = |ms: u64| (ms - killed_ms) as f64 / 1000.0;
    let note = format!("{} segments, all searched after {:.1} s", recovery.segments, seconds(recovery.completed_ms));
    Ok(Sample::new(REPLAN, seconds(recovery.planned_ms)).with_note(&note))
}

struct ProxyClient(QueryCoordClient<Channel>, Arc<WriterContext>);

impl Client for ProxyClient {
    async fn call(&mut self) -> Result<(), Status> {
        let collection_id = self.1.collections[rand::random_range(0..self.1.collections.len())].collection_id;
        let response = self.0.get_shard_leaders(GetShardLeadersRequest { collection_id, ..Default::default() }).await?;
        check_status(&response.into_inner().status.unwrap_or_default())
    }
}
