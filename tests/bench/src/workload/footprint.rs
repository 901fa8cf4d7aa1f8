//! CPU time and memory of idle coordinators with many loaded collections: Roost's three nodes, or mixcoord and etcd.

use std::time::{Duration, Instant};

use anyhow::Result;
use serde_json::json;

use crate::cluster::Side;
use crate::deployment::{Deployment, Topology};
use crate::env::{BenchEnv, Size};
use crate::report::{Goal, Metric, Sample};

const COLLECTIONS_FULL: usize = 1000;
const COLLECTIONS_QUICK: usize = 50;
/// Long enough for background work to finish after the last collection is loaded.
const SETTLE_TIME: Duration = Duration::from_secs(30);
/// Both sides have work that recurs each minute.
const DURATION: Duration = Duration::from_secs(60);

const fn metric(workload: &'static str, unit: &'static str, ratio: f64) -> Metric {
    Metric { workload, clients: 0, unit, goal: Goal::RatioAtMost(ratio) }
}

const CPU: Metric = metric("idle coordinators with loaded collections: CPU", "% of a core", 0.25);
const MEMORY: Metric = metric("idle coordinators with loaded collections: memory", "MiB", 0.4);
const NODES_CPU: Metric = metric("idle nodes with loaded collections: CPU", "% of a core", 1.0);

pub async fn run(env: &BenchEnv, side: Side) -> Result<Vec<Sample>> {
    let mut deployment = Deployment::start(env, side, Topology::ON_KAFKA).await?;
    let count = if env.size == Size::Quick { COLLECTIONS_QUICK } else { COLLECTIONS_FULL };
    let endpoint = deployment.endpoint().await?;
    deployment.call::<()>("load", json!({ "entry": endpoint, "count": count }))?;
    tokio::time::sleep(SETTLE_TIME).await;
    let nodes_before = deployment.nodes_cpu()?;
    let before = deployment.cpu()?;
    let started = Instant::now();
    tokio::time::sleep(DURATION).await;
    let utilization = (deployment.cpu()? - before).div_duration_f64(started.elapsed());
    let of_nodes = (deployment.nodes_cpu()? - nodes_before).div_duration_f64(started.elapsed());
    let note = format!("{count} collections");
    let samples = vec![
        Sample::new(CPU, 100.0 * utilization).with_note(&note),
        Sample::new(MEMORY, (deployment.resident_bytes()? >> 20) as f64).with_note(&note),
        Sample::new(NODES_CPU, 100.0 * of_nodes).with_note(&note),
    ];
    deployment.finish(samples)
}
