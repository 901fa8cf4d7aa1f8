//! Times the lifecycle of a small collection, from creation to first search, on real Milvus nodes.

use std::collections::BTreeMap;

use anyhow::Result;
use serde_json::json;

use crate::cluster::Side;
use crate::deployment::{Deployment, Topology};
use crate::env::{BenchEnv, Size};
use crate::report::{Goal, Metric, Sample};

const STEPS: [&str; 6] = ["create", "insert", "flush", "index", "load", "search"];
/// Many steps wait for the next tick of a periodic task, so a single run is too noisy.
const RUNS_FULL: usize = 10;
const RUNS_QUICK: usize = 3;
const TOTAL: Metric =
    Metric { workload: "life of a collection of 2,000 rows", clients: 1, unit: "s", goal: Goal::RatioAtMost(0.333) };

pub async fn run(env: &BenchEnv, side: Side) -> Result<Vec<Sample>> {
    let mut deployment = Deployment::start(env, side, Topology::ONE_OF_EACH).await?;
    let endpoint = deployment.endpoint().await?;
    let mut run_once = |name: String| deployment.call("live", json!({ "entry": endpoint, "name": name }));
    // The first run is not measured, because it opens the connections between the processes.
    run_once("warm".to_owned())?;
    let count = if env.size == Size::Quick { RUNS_QUICK } else { RUNS_FULL };
    let runs: Vec<BTreeMap<String, f64>> =
        (0..count).map(|number| run_once(format!("life_{number}"))).collect::<Result<_>>()?;
    // Use means rather than medians, so that the steps add up to the total.
    let means = STEPS.map(|step| runs.iter().map(|times| times[step]).sum::<f64>() / count as f64);
    let mut samples = vec![Sample::new(TOTAL, means.iter().sum())];
    for (step, mean) in STEPS.into_iter().zip(means) {
        let workload = format!("life of a collection: {step}").leak();
        samples.push(Sample::new(Metric { workload, goal: Goal::None, ..TOTAL }, mean));
    }
    deployment.finish(samples)
}
