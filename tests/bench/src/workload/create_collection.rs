//! Measures CreateCollection from a client's point of view: through Roost's nodes, or through the Milvus proxy.

use anyhow::Result;

use crate::cluster::Side;
use crate::deployment::{Deployment, Topology};
use crate::env::BenchEnv;
use crate::load::{self, RunLength};
use crate::milvus::creators;
use crate::report::{Goal, Metric, Sample};

const TARGETS: [(usize, Goal); 2] = [(1, Goal::None), (16, Goal::RatioAtLeast(10.0))];
/// One call per pchannel, because the first append to a pchannel opens a stream.
const WARM_UP_CALLS: u64 = 16;
/// Without Milvus nodes there is no WAL to wait for, so a timed run would exceed the collection limit within seconds.
const CALLS_WITHOUT_NODES: u64 = 2000;

pub async fn run(env: &BenchEnv, side: Side) -> Result<Vec<Sample>> {
    let deployment = Deployment::start(env, side, Topology { full_log: true, ..Topology::ONE_OF_EACH }).await?;
    let endpoints = deployment.endpoints();
    load::run(creators(&endpoints, 4, "warm").await?, RunLength::Calls(WARM_UP_CALLS), || deployment.cpu()).await?;
    let length = match env.milvus {
        Some(_) => RunLength::Timed { warm_up: env.warm_up(), duration: env.duration() },
        None => RunLength::Calls(CALLS_WITHOUT_NODES),
    };
    let mut samples = Vec::new();
    for (clients, goal) in TARGETS {
        let creators = creators(&endpoints, clients, &format!("c{clients}")).await?;
        let stats = load::run(creators, length, || deployment.cpu()).await?;
        let metric = Metric { workload: "CreateCollection of a client", clients: clients as u64, unit: "/s", goal };
        samples.push(Sample::throughput(metric, &stats));
    }
    deployment.finish(samples)
}
