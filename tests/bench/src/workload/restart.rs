//! Measures how long a node that was killed under load takes to catch up, and the memory use of a large key space.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use roost_state_machine::pb::etcd::api::kv_client::KvClient;
use roost_state_machine::pb::etcd::api::{PutRequest, RangeRequest};
use tokio::task::JoinSet;
use tonic::transport::Channel;

use super::puts::{self, Putter, VALUE_BYTES};
use super::writes::{CONNECTIONS, KEYS};
use crate::cluster::{Cluster, Side};
use crate::connect::{connect, connect_all};
use crate::env::{BenchEnv, Size};
use crate::load::{self, RunLength};
use crate::report::{Goal, Metric, Sample};

/// Both sides get the same load, well below the limits of either: a faster side must not have more to catch up with.
const PUTS_PER_SECOND: u32 = 1000;
const WRITERS: u32 = 20;
/// The prefix of the counter keys, which are written while the node is down.
const COUNTER_PREFIX: &str = "bench-mark/";
const DOWNTIME_FULL: Duration = Duration::from_secs(10);
const DOWNTIME_QUICK: Duration = Duration::from_secs(3);
const TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Pause between the last write and the measurement of memory.
const SETTLE_TIME: Duration = Duration::from_secs(5);

const RESTART: Metric = Metric {
    workload: "restart: kill -9 under load, to caught up",
    clients: WRITERS as u64,
    unit: "s",
    goal: Goal::RatioAtMost(1.0),
};
const RESTART_BOUND: Metric = Metric { workload: "restart: the same, at most", goal: Goal::OursAtMost(5.0), ..RESTART };
const AT_FULL_LOAD: Metric =
    Metric { workload: "restart: kill -9 at full load, to caught up", clients: 256, ..RESTART };
const MEMORY: Metric = Metric {
    workload: "memory: RSS of three nodes with many keys of 256 B",
    clients: 0,
    unit: "MiB",
    goal: Goal::RatioAtMost(0.5),
};

pub async fn run(env: &BenchEnv, side: Side) -> Result<Vec<Sample>> {
    let mut cluster = Cluster::start(env, side).await?;
    puts::fill(&cluster, 0, env.large_key_count()).await?;
    tokio::time::sleep(SETTLE_TIME).await;
    let resident_mib = cluster.resident_bytes()? as f64 / f64::from(1 << 20);

    // A follower, because the fail-over workload covers the leader.
    let node = (cluster.leader().await? + 1) % cluster.endpoints().len();
    let mut others = cluster.endpoints().to_vec();
    let endpoint = others.remove(node);
    let mut load = Load::start(&others).await?;
    load.run_for(Duration::from_secs(1)).await?;
    cluster.server(node).kill()?;
    load.run_for(if env.size == Size::Quick { DOWNTIME_QUICK } else { DOWNTIME_FULL }).await?;
    cluster.server(node).restart()?;
    let started = Instant::now();
    let acknowledged = load.acknowledged.clone();
    tokio::select! {
        error = load.first_error() => bail!("the load ended: {error:#}"),
        result = tokio::time::timeout(TIMEOUT, wait_for_catch_up(&endpoint, &acknowledged)) => {
            result.with_context(|| format!("the node did not catch up within {TIMEOUT:?}"))??;
        }
    }
    let seconds = started.elapsed().as_secs_f64();
    drop(load);
    let at_full_load = restart_at_full_load(env, &mut cluster, node).await?;
    let note = format!("{} keys", env.large_key_count());
    Ok(vec![
        Sample::new(AT_FULL_LOAD, at_full_load.as_secs_f64()).with_note(&note),
        Sample::new(RESTART, seconds).with_note(&note),
        Sample::new(RESTART_BOUND, seconds),
        Sample::new(MEMORY, resident_mib).with_note(&note),
    ])
}

/// Kills a node while the others get all the puts that they can take, and starts it again at once.
async fn restart_at_full_load(env: &BenchEnv, cluster: &mut Cluster, node: usize) -> Result<Duration> {
    let mut others = cluster.endpoints().to_vec();
    let endpoint = others.remove(node);
    let channels = connect_all(&others, CONNECTIONS).await?;
    let putters = Putter::new_many(AT_FULL_LOAD.clients as usize, &channels, KEYS);
    let load = load::run(putters, RunLength::Calls(u64::MAX), || Ok(Duration::ZERO));
    let restart = async {
        tokio::time::sleep(env.duration()).await;
        cluster.server(node).kill()?;
        cluster.server(node).restart()?;
        let started = Instant::now();
        let caught_up = tokio::time::timeout(TIMEOUT, wait_for_catch_up(&endpoint, &[])).await;
        caught_up.with_context(|| format!("the node did not catch up within {TIMEOUT:?}"))??;
        Ok(started.elapsed())
    };
    tokio::select! {
        ended = load => bail!("the load ended: {:?}", ended.err()),
        elapsed = restart => elapsed,
    }
}

/// Puts at a constant rate. Each writer puts consecutive numbers under its own key.
struct Load {
    writers: JoinSet<Result<()>>,
    /// The last acknowledged number of each writer.
    acknowledged: Arc<Vec<AtomicU64>>,
}

fn counter_key(writer: usize) -> Vec<u8> {
    format!("{COUNTER_PREFIX}{writer:04}").into_bytes()
}

/// Pads a number to the length of the other values in the key space.
fn padded(number: u64) -> Vec<u8> {
    format!("{number:0VALUE_BYTES$}").into_bytes()
}

impl Load {
    async fn start(endpoints: &[String]) -> Result<Self> {
        let channels = connect_all(endpoints, WRITERS as usize).await?;
        let acknowledged: Arc<Vec<AtomicU64>> = Arc::new((0..WRITERS).map(|_| AtomicU64::new(0)).collect());
        let mut writers = JoinSet::new();
        for (writer, channel) in channels.into_iter().enumerate() {
            let acknowledged = acknowledged.clone();
            writers.spawn(async move {
                let mut client = KvClient::new(channel);
                let mut ticker = tokio::time::interval(Duration::from_secs(1) * WRITERS / PUTS_PER_SECOND);
                for number in 1.. {
                    ticker.tick().await;
                    let request = PutRequest { key: counter_key(writer), value: padded(number), ..Default::default() };
                    client.put(request).await?;
                    acknowledged[writer].store(number, Ordering::Release);
                }
                Ok(())
            });
        }
        Ok(Load { writers, acknowledged })
    }

    /// Lets the writers run for `time`, and fails if any write fails.
    async fn run_for(&mut self, time: Duration) -> Result<()> {
        match tokio::time::timeout(time, self.first_error()).await {
            Err(_) => Ok(()),
            Ok(error) => Err(error.context("a write failed while one of three nodes was away")),
        }
    }

    async fn first_error(&mut self) -> anyhow::Error {
        match self.writers.join_next().await {
            Some(Ok(Err(error))) => error,
            other => anyhow::anyhow!("a writer ended: {other:?}"),
        }
    }
}

/// Waits until the node at `endpoint` serves a linearizable read, and checks that the read reflects every write that
/// was acknowledged before it.
async fn wait_for_catch_up(endpoint: &str, acknowledged: &[AtomicU64]) -> Result<()> {
    loop {
        let before: Vec<u64> = acknowledged.iter().map(|number| number.load(Ordering::Acquire)).collect();
        let Ok(counters) = read_counters(endpoint).await else {
            tokio::time::sleep(POLL_INTERVAL).await;
            continue;
        };
        for (writer, number) in before.into_iter().enumerate() {
            if number > 0 && counters.get(writer).is_none_or(|counters| *counters < number) {
                bail!("a linearizable read lacks write {number} of writer {writer}: {counters:?}");
            }
        }
        return Ok(());
    }
}

/// Returns the number under each writer's key.
async fn read_counters(endpoint: &str) -> Result<Vec<u64>> {
    let channel: Channel = connect(endpoint).await?;
    let mut end = COUNTER_PREFIX.as_bytes().to_vec();
    end.pop();
    end.push(b'0'); // follows '/'
    let request = RangeRequest { key: COUNTER_PREFIX.as_bytes().to_vec(), range_end: end, ..Default::default() };
    let reply = KvClient::new(channel).range(request).await?.into_inner();
    let number = |value: &[u8]| Ok(std::str::from_utf8(value)?.parse()?);
    reply.kvs.iter().map(|pair| number(&pair.value)).collect()
}
