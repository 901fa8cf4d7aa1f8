//! The metrics that no single component owns. A scrape reads only small tables and what the leader has counted.
//!
//! - `node`, `process`: what every node says about itself;
//! - `survey`: what the leader reads at intervals; `cluster`: these and the inventory under Roost's names;
//! - `milvus`: the same under the names of Milvus' coordinators.
//!
//! Only a leader with a quorum shows the cluster's figures, so sums over all nodes are right.

mod cluster;
mod milvus;
mod node;
mod process;
pub(crate) mod survey;

use std::sync::Arc;

use prometheus_client::registry::Registry;
use roost_core::admin::readiness::Health;
use roost_core::cluster::leader::LeaderTask;
use roost_core::cluster::leader::clock::GuardedClock;
use roost_core::cluster::metastore::Metastore;
use roost_core::cluster::method_table::MethodTable;
use roost_core::process::series::on_scrape;
use roost_core::rpc::component::Component;
use roost_core::services::Services;
use tonic::service::Routes;

use crate::monitor::inventory::{Inventory, Summary};
use survey::{Findings, Survey};

/// What the leader knows at one scrape.
struct Figures {
    now_ms: u64,
    inventory: Option<Arc<Summary>>,
    findings: Findings,
}

impl Figures {
    /// Returns the seconds since a time, or 0 without one.
    fn age(&self, since_ms: Option<u64>) -> f64 {
        since_ms.map_or(0.0, |since_ms| self.now_ms.saturating_sub(since_ms) as f64 / 1000.0)
    }
}

/// The component. Cheap to clone.
#[derive(Clone)]
pub struct Exporter {
    metastore: Metastore,
    clock: Arc<GuardedClock>,
    health: Arc<Health>,
    inventory: Inventory,
    survey: Arc<Survey>,
}

impl Exporter {
    pub(crate) fn new(services: &Services, inventory: Inventory, survey: Arc<Survey>) -> Self {
        let exporter = Exporter {
            metastore: services.metastore.clone(),
            clock: services.clock.clone(),
            health: services.health.clone(),
            inventory,
            survey,
        };
        let (own, oracle) = (exporter.clone(), services.oracle.clone());
        services.metrics.register_unprefixed(|registry| {
            on_scrape(registry, process::series);
            exporter.survey.task_latency.register(registry);
            on_scrape(registry, move || {
                own.figures().map_or_else(Vec::new, |figures| milvus::series(&figures, &oracle))
            });
        });
        exporter
    }

    /// Returns `None` unless this node leads with a quorum. A leader that is cut off may have a successor.
    fn figures(&self) -> Option<Figures> {
        let leads = self.metastore.replica().leadership().borrow().is_self && !self.health.without_quorum();
        let now_ms = self.clock.now_ms();
        leads.then(|| Figures { now_ms, inventory: self.inventory.summary(), findings: self.survey.findings() })
    }
}

impl Component for Exporter {
    fn methods(&self) -> &'static [MethodTable] {
        &[]
    }

    fn add_to(&self, routes: Routes) -> Routes {
        routes
    }

    fn leader_tasks(&self) -> Vec<Arc<dyn LeaderTask>> {
        vec![self.survey.clone()]
    }

    fn register(&self, registry: &mut Registry) {
        let own = self.clone();
        on_scrape(registry, move || {
            let mut series = node::series(&own.health, &own.metastore.config());
            series.extend(cluster::series(own.figures().as_ref()));
            series
        });
    }
}
