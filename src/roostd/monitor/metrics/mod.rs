//! The metrics that no single component owns. A scrape reads only small tables and precomputed statistics.
//!
//! - `node` and `process` describe the local node.
//! - `sampler` periodically collects cluster statistics on the leader.
//! - `cluster` exports those and the inventory under Roost's names, and `milvus` under Milvus' names.
//!
//! Only a leader with a quorum exports cluster-wide metrics, so summing over all nodes counts nothing twice.

mod cluster;
mod milvus;
mod node;
mod process;
pub(crate) mod sampler;

use std::sync::Arc;

use prometheus_client::registry::Registry;
use roost_cluster::leader::LeaderTask;
use roost_cluster::leader::clock::GuardedClock;
use roost_cluster::metastore::Metastore;
use roost_cluster::method_table::MethodTable;
use roost_cluster::rpc::component::Component;
use roost_milvus::inspect::readiness::NodeHealth;
use roost_milvus::services::NodeServices;
use roost_platform::process::series::on_scrape;
use sampler::{Samples, StatsSampler};
use tonic::service::Routes;

use crate::monitor::inventory::{InventoryService, InventorySummary};

/// The leader's statistics at the time of a scrape.
struct ClusterStats {
    now_ms: u64,
    inventory: Option<Arc<InventorySummary>>,
    samples: Samples,
}

impl ClusterStats {
    /// Returns the seconds elapsed since `since_ms`, or 0 for `None`.
    fn age_secs(&self, since_ms: Option<u64>) -> f64 {
        since_ms.map_or(0.0, |since_ms| self.now_ms.saturating_sub(since_ms) as f64 / 1000.0)
    }
}

/// Registers this module's metrics and runs the sampler. Cheap to clone.
#[derive(Clone)]
pub struct MetricsExporter {
    metastore: Metastore,
    clock: Arc<GuardedClock>,
    health: Arc<NodeHealth>,
    inventory: InventoryService,
    sampler: Arc<StatsSampler>,
}

impl MetricsExporter {
    pub(crate) fn new(services: &NodeServices, inventory: InventoryService, sampler: Arc<StatsSampler>) -> Self {
        let exporter = MetricsExporter {
            metastore: services.metastore.clone(),
            clock: services.clock.clone(),
            health: services.health.clone(),
            inventory,
            sampler,
        };
        let this = exporter.clone();
        let oracle = services.oracle.clone();
        services.metrics.register_unprefixed(|registry| {
            on_scrape(registry, process::series);
            exporter.sampler.task_latency.register(registry);
            on_scrape(registry, move || this.stats().map_or_else(Vec::new, |stats| milvus::series(&stats, &oracle)));
        });
        exporter
    }

    /// Returns `None` unless this node leads with a quorum, since a partitioned leader may already have a successor.
    fn stats(&self) -> Option<ClusterStats> {
        let is_leader = self.metastore.raft().leadership().borrow().is_self && !self.health.is_quorum_lost();
        let now_ms = self.clock.now_ms();
        is_leader.then(|| ClusterStats { now_ms, inventory: self.inventory.summary(), samples: self.sampler.samples() })
    }
}

impl Component for MetricsExporter {
    fn methods(&self) -> &'static [MethodTable] {
        &[]
    }

    fn add_routes(&self, routes: Routes) -> Routes {
        routes
    }

    fn leader_tasks(&self) -> Vec<Arc<dyn LeaderTask>> {
        vec![self.sampler.clone()]
    }

    fn register_metrics(&self, registry: &mut Registry) {
        let this = self.clone();
        on_scrape(registry, move || {
            let mut series = node::series(&this.health, &this.metastore.config());
            series.extend(cluster::series(this.stats().as_ref()));
            series
        });
    }
}
