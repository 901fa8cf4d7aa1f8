//! Measures a mix of DDL operations on real Milvus nodes, until the last change has taken effect.

use anyhow::Result;
use serde_json::json;

use crate::cluster::Side;
use crate::deployment::{Deployment, Topology};
use crate::env::BenchEnv;
use crate::report::{Goal, Metric, Sample};

const CHANGES: u32 = 1000;
const TARGETS: [(u64, Goal); 2] = [(16, Goal::RatioAtLeast(10.0)), (1, Goal::RatioAtLeast(1.0))];

pub async fn run(env: &BenchEnv, side: Side) -> Result<Vec<Sample>> {
    let mut deployment = Deployment::start(env, side, Topology::ONE_OF_EACH).await?;
    let endpoint = deployment.endpoint().await?;
    let mut samples = Vec::new();
    for (clients, goal) in TARGETS {
        let seconds: f64 =
            deployment.call("change", json!({ "entry": endpoint, "clients": clients, "count": CHANGES }))?;
        let metric = Metric { workload: "1,000 mixed changes, until they can be used", clients, unit: "/s", goal };
        samples.push(Sample::new(metric, f64::from(CHANGES) / seconds));
    }
    deployment.finish(samples)
}
