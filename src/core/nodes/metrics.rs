//! Metrics of worker nodes.

use std::fmt;
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeLabelSet, EncodeMetric};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::Registry;

use super::watch::WorkerHub;
use crate::cluster::replica::Replica;
use crate::state::worker;

/// Counts what this node did for worker nodes.
#[derive(Clone, Debug, Default)]
pub struct Counts {
    pub registered: Counter,
    pub renewed: Counter,
    pub dead: Counter,
}

impl Counts {
    pub fn register(&self, registry: &mut Registry) {
        let Counts { registered, renewed, dead } = self.clone();
        registry.register("worker_registrations", "Worker nodes that registered at this leader", registered);
        registry.register("worker_keep_alives", "Renewals of sessions answered by this node", renewed);
        let help = "Keep-alives of workers that had already been declared dead";
        registry.register("worker_keep_alives_of_dead", help, dead);
    }
}

/// The gauges of one node, read on each scrape.
pub struct WorkerGauges {
    pub replica: Arc<dyn Replica>,
    pub hub: Arc<WorkerHub>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct WorkerLabels {
    role: &'static str,
    standing: &'static str,
}

impl fmt::Debug for WorkerGauges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "WorkerGauges(node {})", self.replica.node_id())
    }
}

impl Collector for WorkerGauges {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        // If the tables cannot be read, the node stops, so these gauges are left out.
        if let Ok(workers) = self.replica.view().and_then(|view| view.workers()) {
            let family = Family::<WorkerLabels, Gauge>::default();
            for worker in workers {
                let standing = match (worker.draining, worker.frozen) {
                    (true, _) => "draining",
                    (false, true) => "frozen",
                    (false, false) => "serving",
                };
                family.get_or_create(&WorkerLabels { role: worker::role_name(worker.role()), standing }).inc();
            }
            let help = "Live worker nodes, as seen by this node";
            family.encode(encoder.encode_descriptor("workers", help, None, family.metric_type())?)?;
        }
        let gauge = ConstGauge::new(i64::try_from(self.hub.watching()).unwrap_or(i64::MAX));
        let help = "Watches of worker nodes served by this node";
        gauge.encode(encoder.encode_descriptor("worker_watches", help, None, gauge.metric_type())?)
    }
}
