//! CreateCollection as clients call it: at Roost's nodes, or at the proxy of Milvus.

use anyhow::Result;

use crate::cluster::Side;
use crate::deployment::{Deployment, Plan};
use crate::lab::{Lab, Size};
use crate::load::{self, Amount};
use crate::milvus::creators;
use crate::report::{Goal, Metric, Sample};

const TARGETS: [(usize, Goal); 2] = [(1, Goal::None), (16, Goal::RatioAtLeast(10.0))];
/// A number, not a duration, because every collection costs the streaming node memory and time.
const COLLECTIONS_FULL: u64 = 400;
const COLLECTIONS_QUICK: u64 = 150;
const WARM_UP: u64 = 30;

pub async fn run(lab: &Lab, side: Side) -> Result<Vec<Sample>> {
    let deployment = Deployment::start(lab, side, Plan { full_log: true, ..Plan::ONE_OF_EACH }).await?;
    let entries = deployment.entries();
    load::run(creators(&entries, 4, "warm").await?, Amount::Calls(WARM_UP), || deployment.cpu()).await?;
    let calls = if lab.size == Size::Quick { COLLECTIONS_QUICK } else { COLLECTIONS_FULL };
    let mut samples = Vec::new();
    for (clients, goal) in TARGETS {
        let creators = creators(&entries, clients, &format!("c{clients}")).await?;
        let seen = load::run(creators, Amount::Calls(calls), || deployment.cpu()).await?;
        let metric = Metric { workload: "CreateCollection of a client", clients: clients as u64, unit: "/s", goal };
        samples.push(Sample::speed(metric, &seen));
    }
    deployment.finish(samples)
}
