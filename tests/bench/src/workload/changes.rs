//! Mixed changes of the catalogue on real nodes, until the last of them can be used.

use anyhow::Result;
use serde_json::json;

use crate::cluster::Side;
use crate::deployment::{Deployment, Plan};
use crate::lab::Lab;
use crate::report::{Goal, Metric, Sample};

const CHANGES: u32 = 1000;
const TARGETS: [(u64, Goal); 2] = [(16, Goal::RatioAtLeast(10.0)), (1, Goal::RatioAtLeast(1.0))];

pub async fn run(lab: &Lab, side: Side) -> Result<Vec<Sample>> {
    let mut deployment = Deployment::start(lab, side, Plan::ONE_OF_EACH).await?;
    let entry = deployment.entry().await?;
    let mut samples = Vec::new();
    for (clients, goal) in TARGETS {
        let seconds: f64 =
            deployment.call("change", json!({ "entry": entry, "clients": clients, "count": CHANGES }))?;
        let metric = Metric { workload: "1,000 mixed changes, until they can be used", clients, unit: "/s", goal };
        samples.push(Sample::new(metric, f64::from(CHANGES) / seconds));
    }
    deployment.finish(samples)
}
