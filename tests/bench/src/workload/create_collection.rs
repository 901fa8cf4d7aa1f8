//! CreateCollection as clients call it: at Roost's nodes, or at the proxy of Milvus.

use anyhow::Result;

use crate::cluster::Side;
use crate::deployment::{Deployment, Plan};
use crate::lab::Lab;
use crate::load::{self, Amount};
use crate::milvus::creators;
use crate::report::{Goal, Metric, Sample};

const TARGETS: [(usize, Goal); 2] = [(1, Goal::None), (16, Goal::RatioAtLeast(10.0))];
/// One for each physical channel, whose first append opens a stream.
const WARM_UP: u64 = 16;
/// Without logs to wait for, some seconds would exceed the limit of collections.
const WITHOUT_NODES: u64 = 2000;

pub async fn run(lab: &Lab, side: Side) -> Result<Vec<Sample>> {
    let deployment = Deployment::start(lab, side, Plan { full_log: true, ..Plan::ONE_OF_EACH }).await?;
    let entries = deployment.entries();
    load::run(creators(&entries, 4, "warm").await?, Amount::Calls(WARM_UP), || deployment.cpu()).await?;
    let amount = match lab.milvus {
        Some(_) => Amount::For { warm_up: lab.warm_up(), measured: lab.measured() },
        None => Amount::Calls(WITHOUT_NODES),
    };
    let mut samples = Vec::new();
    for (clients, goal) in TARGETS {
        let creators = creators(&entries, clients, &format!("c{clients}")).await?;
        let seen = load::run(creators, amount, || deployment.cpu()).await?;
        let metric = Metric { workload: "CreateCollection of a client", clients: clients as u64, unit: "/s", goal };
        samples.push(Sample::speed(metric, &seen));
    }
    deployment.finish(samples)
}
