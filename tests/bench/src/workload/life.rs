//! One small collection from its creation to its first search, on real nodes.

use std::collections::BTreeMap;

use anyhow::Result;
use serde_json::json;

use crate::cluster::Side;
use crate::deployment::{Deployment, Plan};
use crate::lab::{Lab, Size};
use crate::report::{Goal, Metric, Sample};

const STEPS: [&str; 6] = ["create", "insert", "flush", "index", "load", "search"];
/// Many steps wait for the next round of a periodic task, so a single life says little.
const LIVES_FULL: usize = 10;
const LIVES_QUICK: usize = 3;
const WHOLE: Metric =
    Metric { workload: "life of a collection of 2,000 rows", clients: 1, unit: "s", goal: Goal::RatioAtMost(0.333) };

pub async fn run(lab: &Lab, side: Side) -> Result<Vec<Sample>> {
    let mut deployment = Deployment::start(lab, side, Plan::ONE_OF_EACH).await?;
    let entry = deployment.entry().await?;
    let mut live = |name: String| deployment.call("live", json!({ "entry": entry, "name": name }));
    // The first one opens the connections between the processes.
    live("warm".to_owned())?;
    let count = if lab.size == Size::Quick { LIVES_QUICK } else { LIVES_FULL };
    let lives: Vec<BTreeMap<String, f64>> =
        (0..count).map(|number| live(format!("life_{number}"))).collect::<Result<_>>()?;
    // Means, so that the steps add up to the whole.
    let means = STEPS.map(|step| lives.iter().map(|life| life[step]).sum::<f64>() / count as f64);
    let mut samples = vec![Sample::new(WHOLE, means.iter().sum())];
    for (step, mean) in STEPS.into_iter().zip(means) {
        let workload = format!("life of a collection: {step}").leak();
        samples.push(Sample::new(Metric { workload, goal: Goal::None, ..WHOLE }, mean));
    }
    deployment.finish(samples)
}
