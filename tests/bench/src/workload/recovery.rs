//! The coordinators start again with many collections, while the real nodes keep running.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use serde_json::json;

use crate::cluster::Side;
use crate::deployment::{Deployment, Plan};
use crate::lab::{Lab, Size};
use crate::load::{self, Amount, Client};
use crate::milvus::creators;
use crate::report::{Goal, Metric, Sample};

const COLLECTIONS_FULL: u64 = 10_000;
const COLLECTIONS_QUICK: u64 = 300;
const CREATORS: usize = 16;
const CALL_IN: Duration = Duration::from_secs(30);
const RETRY_EVERY: Duration = Duration::from_millis(20);
const RECOVERED_IN: Duration = Duration::from_secs(600);
const CREATE: Metric =
    Metric { workload: "CreateCollection on Kafka", clients: CREATORS as u64, unit: "/s", goal: Goal::None };
const RESTART: Metric = Metric {
    workload: "coordinators started again, until CreateCollection works",
    clients: 1,
    unit: "s",
    goal: Goal::RatioAtMost(0.1),
};

pub async fn run(lab: &Lab, side: Side) -> Result<Vec<Sample>> {
    let mut deployment = Deployment::start(lab, side, Plan::ON_KAFKA).await?;
    let count = if lab.size == Size::Quick { COLLECTIONS_QUICK } else { COLLECTIONS_FULL };
    let entries = deployment.entries();
    let creators = creators(&entries, CREATORS, "kept").await?;
    let created = load::run(creators, Amount::Calls(count), || deployment.cpu()).await?;
    let started = restart(&mut deployment, side)?;
    let mut attempt = 0;
    // A call that failed may have created its collection, so each has a new name.
    while let Err(error) = create(&entries[..1], &format!("attempt{attempt}")).await {
        if started.elapsed() > RECOVERED_IN {
            bail!("no collection is created {RECOVERED_IN:?} after the start: {error:#}");
        }
        attempt += 1;
        tokio::time::sleep(RETRY_EVERY).await;
    }
    let sample = Sample::new(RESTART, started.elapsed().as_secs_f64()).with_note(&format!("{count} collections"));
    deployment.finish(vec![Sample::speed(CREATE, &created), sample])
}

/// Returns when the new processes were started. Milvus' etcd keeps running, and mixcoord is stopped in good order, so
/// that no session has to expire. All nodes of Roost are killed.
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
    nodes.try_for_each(|node| cluster.server(node).start_again())?;
    Ok(started)
}

async fn create(entries: &[String], prefix: &str) -> Result<()> {
    let mut creator = creators(entries, 1, prefix).await?.remove(0);
    Ok(tokio::time::timeout(CALL_IN, creator.call()).await??)
}
