//! CPU time and memory of idle coordinators with many loaded collections: Roost's three nodes, or mixcoord and etcd.

use std::time::{Duration, Instant};

use anyhow::Result;
use serde_json::json;

use crate::cluster::Side;
use crate::deployment::{Deployment, Plan};
use crate::lab::{Lab, Size};
use crate::report::{Goal, Metric, Sample};

const COLLECTIONS_FULL: usize = 1000;
const COLLECTIONS_QUICK: usize = 50;
/// The work that follows the last load ends in this time.
const SETTLED_IN: Duration = Duration::from_secs(30);
/// Both sides have work that recurs each minute.
const MEASURED: Duration = Duration::from_secs(60);

const fn metric(workload: &'static str, unit: &'static str) -> Metric {
    Metric { workload, clients: 0, unit, goal: Goal::RatioAtMost(0.25) }
}

const CPU: Metric = metric("idle coordinators with loaded collections: CPU", "% of a core");
const MEMORY: Metric = metric("idle coordinators with loaded collections: memory", "MiB");

pub async fn run(lab: &Lab, side: Side) -> Result<Vec<Sample>> {
    let mut deployment = Deployment::start(lab, side, Plan::ON_KAFKA).await?;
    let count = if lab.size == Size::Quick { COLLECTIONS_QUICK } else { COLLECTIONS_FULL };
    let entry = deployment.entry().await?;
    deployment.call::<()>("load", json!({ "entry": entry, "count": count }))?;
    tokio::time::sleep(SETTLED_IN).await;
    let (before, started) = (deployment.cpu()?, Instant::now());
    tokio::time::sleep(MEASURED).await;
    let share = (deployment.cpu()? - before).div_duration_f64(started.elapsed());
    let note = format!("{count} collections");
    let samples = vec![
        Sample::new(CPU, 100.0 * share).with_note(&note),
        Sample::new(MEMORY, (deployment.resident_bytes()? >> 20) as f64).with_note(&note),
    ];
    deployment.finish(samples)
}
