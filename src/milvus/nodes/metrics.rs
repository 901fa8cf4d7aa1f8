//! Metrics of worker nodes.

use std::collections::BTreeMap;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;
use roost_cluster::raft_node::RaftNode;
use roost_platform::process::series::{Labels, Series};
use roost_state_machine::state::cluster::worker;

use super::watch::WorkerWatchHub;

/// Counts the worker registrations and keep-alives that this node has handled.
#[derive(Clone, Debug, Default)]
pub struct SessionMetrics {
    pub registered: Counter,
    pub renewed: Counter,
    pub dead: Counter,
}

impl SessionMetrics {
    pub fn register(&self, registry: &mut Registry) {
        let SessionMetrics { registered, renewed, dead } = self.clone();
        registry.register("worker_registrations", "Worker nodes that registered at this leader", registered);
        registry.register("worker_keep_alives", "Renewals of sessions answered by this node", renewed);
        let help = "Keep-alives of workers that had already been declared dead";
        registry.register("worker_keep_alives_of_dead", help, dead);
    }
}

pub fn worker_series(raft: &dyn RaftNode, hub: &WorkerWatchHub) -> Vec<Series> {
    let mut counts = BTreeMap::<Labels, f64>::new();
    // If the tables cannot be read, the node stops, so these gauges are left out.
    for worker in raft.view().and_then(|view| view.workers()).unwrap_or_default() {
        let state = if worker.draining {
            "draining"
        } else if worker.frozen {
            "frozen"
        } else {
            "serving"
        };
        let labels = vec![("role", worker::role_name(worker.role()).to_owned()), ("standing", state.to_owned())];
        *counts.entry(labels).or_default() += 1.0;
    }
    vec![
        Series::gauges("workers", "Live worker nodes, as seen by this node", counts),
        Series::gauge("worker_watches", "Watches of worker nodes served by this node", hub.watch_count() as f64),
    ]
}
