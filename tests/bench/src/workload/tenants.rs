//! What the same Milvus nodes achieve under each coordinator. `tests/bench/nodes/scenarios.py` does the work.

use anyhow::{Result, ensure};
use serde_json::json;

use crate::cluster::Side;
use crate::deployment::{Deployment, Topology};
use crate::env::{BenchEnv, Size};
use crate::report::{Goal, Metric, Sample};

pub struct Scenario {
    name: &'static str,
    topology: Topology,
    full_size: usize,
    quick_size: usize,
    size_unit: &'static str,
    /// In the order of the launcher's results.
    metrics: &'static [Metric],
}

const fn metric(workload: &'static str, unit: &'static str, goal: Goal) -> Metric {
    Metric { workload, clients: 0, unit, goal }
}

pub const RELOAD: Scenario = Scenario {
    name: "reload",
    topology: Topology::ONE_OF_EACH,
    full_size: 500,
    quick_size: 100,
    size_unit: "collections",
    metrics: &[
        metric("nodes started again, until the 20 busy collections answer", "s", Goal::RatioAtMost(0.33)),
        metric("nodes started again, until all collections answer", "s", Goal::RatioAtMost(0.5)),
    ],
};

pub const TENANTS: Scenario = Scenario {
    name: "tenants",
    metrics: &[
        metric("5 % of the collections in use: memory above empty nodes", "MiB", Goal::RatioAtMost(0.2)),
        metric("first search of an idle collection, or load and search", "s", Goal::RatioAtMost(0.5)),
    ],
    ..RELOAD
};

pub const BALANCE: Scenario = Scenario {
    name: "balance",
    topology: Topology {
        roles: &["streamingnode", "querynode", "querynode", "querynode", "datanode", "proxy"],
        settings: "query: { balancer: SizeBasedBalancer }\n",
        ..Topology::ONE_OF_EACH
    },
    full_size: 60,
    quick_size: 30,
    size_unit: "collections",
    metrics: &[metric("bytes of the fullest query node over the mean", "x", Goal::OursAtMost(1.1))],
};

pub const UPSERTS: Scenario = Scenario {
    name: "upserts",
    topology: Topology::ONE_OF_EACH,
    full_size: 1200,
    quick_size: 180,
    size_unit: "seconds",
    metrics: &[
        metric("upserts: bytes rewritten for each byte written", "x", Goal::RatioAtMost(0.5)),
        metric("upserts: segments with rows at the end", "segments", Goal::RatioAtMost(1.0)),
        metric("upserts: segments with waiting deletes at the end", "segments", Goal::RatioAtMost(1.0)),
    ],
};

impl Scenario {
    pub async fn run(&self, env: &BenchEnv, side: Side) -> Result<Vec<Sample>> {
        let mut deployment = Deployment::start(env, side, self.topology).await?;
        let size = if env.size == Size::Quick { self.quick_size } else { self.full_size };
        let arguments = json!({ "entry": deployment.endpoint().await?, "name": self.name, "size": size });
        let values: Vec<f64> = deployment.call("scenario", arguments)?;
        ensure!(values.len() == self.metrics.len(), "{} returned {values:?}", self.name);
        let note = format!("{size} {}", self.size_unit);
        let samples =
            self.metrics.iter().zip(values).map(|(metric, value)| Sample::new(*metric, value).with_note(&note));
        deployment.finish(samples.collect())
    }
}
