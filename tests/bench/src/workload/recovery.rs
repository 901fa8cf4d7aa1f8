//! Measures how long the coordinators take to restart with many collections, while the real Milvus nodes keep running.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use serde_json::json;

use crate::cluster::Side;
use crate::deployment::{Deployment, Topology};
use crate::env::{BenchEnv, Size};
use crate::load::{self, Client, RunLength};
use crate::milvus::creators;
use crate::report::{Goal, Metric, Sample};

const COLLECTIONS_FULL: u64 = 10_000;
const COLLECTIONS_QUICK: u64 = 300;
const CREATORS: usize = 16;
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(600);
const CREATE: Metric =
    Metric { workload: "CreateCollection on Kafka", clients: CREATORS as u64, unit: "/s", goal: Goal::None };
const RESTART: Metric = Metric {
    workload: "coordinators started again, until CreateCollection works",
    clients: 1,
    unit: "s",
    goal: Goal::RatioAtMost(0.1),
};

pub async fn run(env: &BenchEnv, side: Side) -> Result<Vec<Sample>> {
    let mut deployment = Deployment::start(env, side, Topology::ON_KAFKA).await?;
    let count = if env.size == Size::Quick { COLLECTIONS_QUICK } else { COLLECTIONS_FULL };
    let endpoints = deployment.endpoints();
    let creators = creators(&endpoints, CREATORS, "kept").await?;
    let stats = load::run(creators, RunLength::Calls(count), || deployment.cpu()).await?;
    let started = restart(&mut deployment, side)?;
    let mut attempt = 0;
    // A failed call may still have created its collection, so each attempt uses a new name.
    while let Err(error) = create(&endpoints[..1], &format!("attempt{attempt}")).await {
        if started.elapsed() > RECOVERY_TIMEOUT {
            bail!("no collection is created {RECOVERY_TIMEOUT:?} after the start: {error:#}");
        }
        attempt += 1;
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    let sample = Sample::new(RESTART, started.elapsed().as_secs_f64()).with_note(&format!("{count} collections"));
    deployment.finish(vec![Sample::throughput(CREATE, &stats), sample])
}

/// Restarts the coordinators and returns the time at which the new processes were started. For Milvus, etcd keeps
/// running and mixcoord stops gracefully, so that no session has to expire. For Roost, all nodes are killed.
fn restart(deployment: &mut Deployment, side: Side) -> Result<Instant> {
    if side == Side::Etcd {
        deployment.call::<()>("stop_mixcoord", json!({}))?;
        let started = Instant::now();
        deployment.call::<()>("start_mixcoord_again", json!({}))?;
        return Ok(started);
    }
    let cluster = &mut deployment.cluster;
    let mut nodes = 0..cluster.endpoints().len();
    nodes.clone().try_for_each(|node| cluster.server(node).kill())?;
    let started = Instant::now();
    nodes.try_for_each(|node| cluster.server(node).restart())?;
    Ok(started)
}

async fn create(endpoints: &[String], prefix: &str) -> Result<()> {
    let mut creator = creators(endpoints, 1, prefix).await?.remove(0);
    Ok(tokio::time::timeout(CALL_TIMEOUT, creator.call()).await??)
}
