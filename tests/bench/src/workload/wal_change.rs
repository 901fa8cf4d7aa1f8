//! Measures the longest pause in inserts and in strongly consistent counts while the WAL changes. Both sides get the
//! same request on Milvus' route, each in a fresh cluster.

use anyhow::{Context, Result};
use serde_json::json;

use super::pauses::{Outage, ROLES};
use crate::cluster::{SECRET, Side};
use crate::deployment::{Deployment, Topology};
use crate::env::BenchEnv;
use crate::report::{Goal, Sample};

pub async fn run(env: &BenchEnv, side: Side) -> Result<Vec<Sample>> {
    let mut samples = Vec::new();
    for (name, wal, target) in
        [("Kafka to Woodpecker", "kafka", "woodpecker"), ("Woodpecker to Kafka", "woodpecker", "kafka")]
    {
        eprintln!("    {name}");
        let mut deployment =
            Deployment::start(env, side, Topology { wal, roles: ROLES, ..Topology::ONE_OF_EACH }).await?;
        let roost = (side == Side::Roost).then(|| json!([deployment.cluster.http()[0], SECRET]));
        let arguments = json!({ "entry": deployment.endpoint().await?, "roost": roost, "target": target });
        let outage: Outage = deployment.call("change_wal", arguments).context(name)?;
        samples.extend(deployment.label_samples(outage.samples(side, name, Goal::RatioAtMost(0.5), Goal::None)?));
    }
    Ok(samples)
}
