//! Checks whether writes stay fast when the key space has grown.

use anyhow::Result;

use super::puts::{self, Putter};
use crate::cluster::{Cluster, Side};
use crate::connect::connect_all;
use crate::env::BenchEnv;
use crate::full_log;
use crate::load::{LoadStats, RunLength};
use crate::report::{Goal, Metric, Sample};

const CLIENTS: usize = 256;
const CONNECTIONS: usize = 9;
const FEW_KEYS: u64 = 1000;

const SMALL: Metric = metric("puts of 256 B, 1,000 keys", "puts/s", Goal::None);
const LARGE: Metric = metric("puts of 256 B, many keys", "puts/s", Goal::None);
const LARGE_P99: Metric = metric("puts of 256 B, many keys: p99", "ms", Goal::None);
const GROWTH: Metric = metric("growth: puts at many keys over puts at 1,000", "x", Goal::OursAtLeast(0.8));

const fn metric(workload: &'static str, unit: &'static str, goal: Goal) -> Metric {
    Metric { workload, clients: CLIENTS as u64, unit, goal }
}

pub async fn run(env: &BenchEnv, side: Side) -> Result<Vec<Sample>> {
    let cluster = full_log::start(env, side).await?;
    puts::fill(&cluster, 0, FEW_KEYS).await?;
    let small = measure(env, &cluster, FEW_KEYS).await?;
    puts::fill(&cluster, FEW_KEYS, env.large_key_count()).await?;
    let large = measure(env, &cluster, env.large_key_count()).await?;
    let note = format!("{} keys", env.large_key_count());
    Ok(vec![
        Sample::throughput(SMALL, &small),
        Sample::throughput(LARGE, &large).with_note(&note),
        Sample::new(LARGE_P99, large.latency_ms(0.99)),
        Sample::new(GROWTH, large.per_second() / small.per_second()).with_note(&note),
    ])
}

async fn measure(env: &BenchEnv, cluster: &Cluster, keys: u64) -> Result<LoadStats> {
    let channels = connect_all(cluster.endpoints(), CONNECTIONS).await?;
    let length = RunLength::Timed { warm_up: env.warm_up(), duration: env.duration() };
    full_log::run(cluster, Putter::new_many(CLIENTS, &channels, keys), length).await
}
