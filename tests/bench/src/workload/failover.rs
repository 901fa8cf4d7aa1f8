//! Time from kill -9 of the leader to the next acknowledged write, with the defaults of both sides.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use roost_state_machine::pb::etcd::api::PutRequest;
use roost_state_machine::pb::etcd::api::kv_client::KvClient;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tonic::transport::Channel;

use crate::cluster::{Cluster, Side};
use crate::connect::connect_all;
use crate::env::{BenchEnv, Size};
use crate::report::{Goal, Metric, Sample};

const KILLS_FULL: usize = 10;
const KILLS_QUICK: usize = 3;
/// Interval of the writes to one node, which is roughly the precision of the result.
const WRITE_INTERVAL: Duration = Duration::from_millis(5);
/// Time limit for a fail-over.
const TIMEOUT: Duration = Duration::from_secs(30);
/// How long a leader runs before it is killed. Up to a second of jitter puts the kill anywhere between heartbeats.
const SETTLE_TIME: Duration = Duration::from_millis(1500);

const MEDIAN: Metric = metric("fail-over: kill -9 leader to next write, median", Goal::RatioAtMost(0.8));
const WORST: Metric = metric("fail-over: kill -9 leader to next write, worst", Goal::RatioAtMost(1.2));

const fn metric(workload: &'static str, goal: Goal) -> Metric {
    Metric { workload, clients: 2, unit: "ms", goal }
}

pub async fn run(env: &BenchEnv, side: Side) -> Result<Vec<Sample>> {
    let mut cluster = Cluster::start(env, side).await?;
    let kills = if env.size == Size::Quick { KILLS_QUICK } else { KILLS_FULL };
    let mut rng = SmallRng::seed_from_u64(7);
    let mut times_ms = Vec::new();
    for kill in 0..kills {
        tokio::time::sleep(SETTLE_TIME + Duration::from_millis(rng.random_range(0..1000))).await;
        let leader = cluster.leader().await?;
        let mut endpoints = cluster.endpoints().to_vec();
        endpoints.remove(leader);
        let channels = connect_all(&endpoints, endpoints.len()).await?;
        cluster.server(leader).kill()?;
        let killed_at = Instant::now();
        let acknowledged = tokio::time::timeout(TIMEOUT, first_write(&channels));
        acknowledged.await.with_context(|| format!("no write within {TIMEOUT:?} after kill {}", kill + 1))??;
        times_ms.push(killed_at.elapsed().as_secs_f64() * 1000.0);
        cluster.server(leader).restart()?;
        cluster.wait_ready(leader).await?;
    }
    times_ms.sort_by(f64::total_cmp);
    let all: Vec<String> = times_ms.iter().map(|ms| format!("{ms:.0}")).collect();
    let worst = times_ms.last().copied().unwrap_or_default();
    Ok(vec![Sample::new(MEDIAN, times_ms[kills.div_ceil(2) - 1]).with_note(&all.join(" ")), Sample::new(WORST, worst)])
}

/// Sends new writes to every remaining node, without waiting for earlier ones, until one is acknowledged. A write that
/// a node has accepted but cannot forward would only be answered after that side's own timeout.
async fn first_write(channels: &[Channel]) -> Result<()> {
    let (ack_tx, mut ack_rx) = mpsc::channel(1);
    let mut writes = JoinSet::new();
    let mut ticker = tokio::time::interval(WRITE_INTERVAL);
    loop {
        tokio::select! {
            _ = ack_rx.recv() => return Ok(()),
            _ = ticker.tick() => {
                for channel in channels {
                    let mut client = KvClient::new(channel.clone());
                    let ack_tx = ack_tx.clone();
                    writes.spawn(async move {
                        let request = PutRequest { key: b"bench/fail-over".to_vec(), ..Default::default() };
                        // Errors are expected until there is a leader.
                        if client.put(request).await.is_ok() {
                            let _ = ack_tx.try_send(());
                        }
                    });
                }
            }
        }
        while writes.try_join_next().is_some() {}
    }
}
