//! Measures watch fan-out, where every change is sent to every watcher.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use roost_state_machine::pb::etcd::api::kv_client::KvClient;
use roost_state_machine::pb::etcd::api::watch_client::WatchClient;
use roost_state_machine::pb::etcd::api::watch_request::RequestUnion;
use roost_state_machine::pb::etcd::api::{PutRequest, RangeRequest, WatchCreateRequest, WatchRequest, WatchResponse};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::transport::Channel;

use super::puts::VALUE_BYTES;
use crate::cluster::{Cluster, Side};
use crate::connect::connect_all;
use crate::env::BenchEnv;
use crate::process::self_cpu;
use crate::report::{Goal, Metric, Sample};

const WATCHERS: usize = 1000;
const STREAMS: usize = 10;
const WRITERS: usize = 8;
/// The limit on changes that some watcher has not received yet. Writers wait at this limit, so that the watchers set
/// the pace and none falls behind permanently.
const MAX_PENDING: usize = 32;
const PREFIX: &str = "bench-watch/";
const TIMEOUT: Duration = Duration::from_secs(20);

const EVENTS: Metric = Metric {
    workload: "watch: each change to 1,000 watchers on 10 streams",
    clients: WATCHERS as u64,
    unit: "events/s",
    goal: Goal::RatioAtLeast(1.3),
};
const CPU: Metric =
    Metric { workload: "watch: servers' CPU for each event", unit: "us", goal: Goal::RatioAtMost(0.5), ..EVENTS };

pub async fn run(env: &BenchEnv, side: Side) -> Result<Vec<Sample>> {
    let cluster = Cluster::start(env, side).await?;
    let channels = connect_all(cluster.endpoints(), STREAMS).await?;
    let progress = Arc::new(Progress { events: AtomicU64::new(0), permits: Semaphore::new(MAX_PENDING * WATCHERS) });
    let mut tasks = JoinSet::new();
    for channel in &channels {
        // A linearizable read ensures that the watchers start after the writes of the readiness check.
        KvClient::new(channel.clone()).range(RangeRequest { key: PREFIX.into(), ..Default::default() }).await?;
        let stream = WatchStream::open(channel).await.context("opening watchers")?;
        tasks.spawn(stream.consume(progress.clone()));
    }
    for writer in 0..WRITERS {
        tasks.spawn(write(channels[writer % STREAMS].clone(), writer, progress.clone()));
    }
    run_for(&mut tasks, env.warm_up()).await?;
    let events = progress.events();
    let cpu = cluster.cpu()?;
    let load_cpu = self_cpu()?;
    let started = Instant::now();
    run_for(&mut tasks, env.duration()).await?;
    let seconds = started.elapsed().as_secs_f64();
    let events = (progress.events() - events) as f64;
    let us = |before: Duration, after: Duration| after.saturating_sub(before).as_secs_f64() * 1e6 / events.max(1.0);
    let cpu_us = us(cpu, cluster.cpu()?);
    let load_cpu_us = us(load_cpu, self_cpu()?);
    Ok(vec![
        Sample::new(EVENTS, events / seconds).with_cpu(cpu_us).with_load_cpu(load_cpu_us),
        Sample::new(CPU, cpu_us),
    ])
}

/// Lets the tasks run for `time`, and fails if any of them stops.
async fn run_for(tasks: &mut JoinSet<Result<()>>, time: Duration) -> Result<()> {
    match tokio::time::timeout(time, tasks.join_next()).await {
        Err(_) => Ok(()),
        Ok(Some(result)) => result?.and_then(|()| bail!("a stream ended")),
        Ok(None) => bail!("no watchers"),
    }
}

/// Counts the events received on all streams, and applies backpressure to the writers.
struct Progress {
    events: AtomicU64,
    /// Permits for events in flight.
    permits: Semaphore,
}

impl Progress {
    fn events(&self) -> u64 {
        self.events.load(Ordering::Relaxed)
    }
}

/// Puts keys. Every watcher receives each put.
async fn write(channel: Channel, writer: usize, progress: Arc<Progress>) -> Result<()> {
    let mut client = KvClient::new(channel);
    let key = format!("{PREFIX}{writer:03}").into_bytes();
    loop {
        let timeout_message = || "watchers did not receive a write";
        let permits = progress.permits.acquire_many(WATCHERS as u32);
        tokio::time::timeout(TIMEOUT, permits).await.with_context(timeout_message)??.forget();
        client.put(PutRequest { key: key.clone(), value: vec![b'v'; VALUE_BYTES], ..Default::default() }).await?;
    }
}

/// One stream with its share of the watchers, which all watch the same prefix.
struct WatchStream {
    responses: Streaming<WatchResponse>,
    /// The last revision that each watcher received.
    revisions: HashMap<i64, i64>,
    /// Dropping the sender would end the stream.
    _requests: mpsc::Sender<WatchRequest>,
}

impl WatchStream {
    async fn open(channel: &Channel) -> Result<Self> {
        let (requests, queue) = mpsc::channel(WATCHERS / STREAMS);
        let mut end = PREFIX.as_bytes().to_vec();
        end.pop();
        end.push(b'0'); // follows '/'
        for _ in 0..WATCHERS / STREAMS {
            let create =
                WatchCreateRequest { key: PREFIX.as_bytes().to_vec(), range_end: end.clone(), ..Default::default() };
            requests.send(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }).await?;
        }
        let mut responses = WatchClient::new(channel.clone()).watch(ReceiverStream::new(queue)).await?.into_inner();
        let mut revisions = HashMap::new();
        for _ in 0..WATCHERS / STREAMS {
            let response = responses.message().await?.context("the stream ended")?;
            if !response.created || response.canceled {
                bail!("a watcher was not created: {response:?}");
            }
            revisions.insert(response.watch_id, response.header.unwrap_or_default().revision);
        }
        Ok(WatchStream { responses, revisions, _requests: requests })
    }

    /// Nothing else is written, so every watcher must receive every revision, once and in order.
    async fn consume(mut self, progress: Arc<Progress>) -> Result<()> {
        loop {
            let response = self.responses.message().await?.context("the stream ended")?;
            let last = self.revisions.get_mut(&response.watch_id).context("a watcher that was not created")?;
            for event in &response.events {
                let revision = event.kv.as_ref().map_or(0, |pair| pair.mod_revision);
                if revision != *last + 1 {
                    let last = *last;
                    let header = response.header.unwrap_or_default().revision;
                    let others: BTreeSet<i64> = self.revisions.values().copied().collect();
                    bail!(
                        "watcher {} saw revision {revision} of {} after {last}, as of {header}; all are at {others:?}",
                        response.watch_id,
                        response.events.len()
                    );
                }
                *last = revision;
            }
            progress.events.fetch_add(response.events.len() as u64, Ordering::Relaxed);
            progress.permits.add_permits(response.events.len());
        }
    }
}
