//! QueryCoord decides which collections are loaded, and makes query nodes serve them.
//!
//! - `load`, `release`, `partition`: validate and commit load requests; `fields`, `capacity`: their validation;
//! - `new_partition`: tells when a new partition may take rows;
//! - `cluster_replicas`: applies the cluster-level replica settings to loaded collections;
//! - `progress`, `show`, `replicas`, `leaders`: read requests about loaded collections;
//! - `refresh`, `release_wait`: wait for query nodes; `transit`: nodes still serving a replica of another group;
//! - `groups`: resource groups; `nodes`: operator RPCs about query nodes;
//! - `analyzer`: RPCs forwarded to a query node; `balance`: requests to move segments and vchannels;
//! - `operator`: the API for `roostctl`; `web_ui`: data for the Milvus web UI;
//! - `serving`: the leader task that controls the query nodes; `backfill`: shows added functions to proxies;
//! - `service`: internal RPCs, which use ids. Client RPCs resolve names and then call the same functions.
//!
//! A cluster that has never had a streaming node has no data plane, so its loads complete immediately.
#![cfg_attr(not(test), warn(clippy::too_many_lines))]

mod analyzer;
mod backfill;
mod balance;
mod built_in;
mod capacity;
mod cluster_replicas;
mod compliance;
mod fields;
mod groups;
mod leaders;
mod limits;
mod load;
mod new_partition;
mod nodes;
mod operator;
mod partition;
mod progress;
mod refresh;
mod release;
mod release_wait;
mod replicas;
mod service;
mod serving;
mod show;
#[cfg(test)]
mod tests;
mod transit;
mod wake;
mod watches;
mod web_ui;

pub use analyzer::validate_analyzers;
pub use groups::configure_loads;
pub use progress::{LoadProgress, collection_percent};
pub use serving::{CollectionHealth, ServingCounts, ServingTask};

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use prometheus_client::registry::Registry;
use roost_cluster::call_error::CallError;
use roost_cluster::leader::LeaderTask;
use roost_cluster::lookup::require_collection;
use roost_cluster::metastore::Metastore;
use roost_cluster::method_table::MethodTable;
use roost_cluster::rpc::component::{Component, limited};
use roost_cluster::rpc::handler::CallContext;
use roost_config::Config;
use roost_milvus::inspect::system_info::SystemInfo;
use roost_milvus::proxies::ProxyRegistry;
use roost_milvus::services::NodeServices;
use roost_platform::process::series::RequestCounts;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::query::query_coord_server::QueryCoordServer;
use roost_state_machine::pb::serving::serving_server::ServingServer;
use roost_state_machine::pb::store;
use roost_state_machine::state::View;
use tonic::service::Routes;

/// The QueryCoord service. Cheap to clone.
#[derive(Clone)]
pub struct QueryCoord {
    metastore: Metastore,
    serving: Arc<ServingTask>,
    system_info: Arc<SystemInfo>,
    proxies: Arc<ProxyRegistry>,
    load_requests: RequestCounts,
}

impl QueryCoord {
    pub fn new(services: &NodeServices, config: &Config) -> Self {
        let cluster = &services.milvus;
        let storage_root = config.object_storage.root();
        let settings = services.config.clone();
        let serving = ServingTask::new(
            services.raft.clone(),
            &config.etcd.root_path,
            cluster,
            storage_root,
            settings,
            services.proxies.clone(),
            services.node_loads.clone(),
        );
        let load_requests = RequestCounts::default();
        services.metrics.register_unprefixed(|registry| {
            load_requests.register(registry, "milvus_querycoord_load_req_count", "Requests to load");
        });
        let metastore = services.metastore.clone();
        let system_info = services.system_info.clone();
        QueryCoord { metastore, serving, system_info, proxies: services.proxies.clone(), load_requests }
    }

    /// Returns the segments that are or will be loaded, whose files must not be deleted. Must run on the leader.
    pub fn loaded_segments(&self) -> BTreeSet<i64> {
        self.serving.cache.segments()
    }

    /// Returns the health of loaded collections, and whether all have been checked. Must run on the leader.
    pub async fn collection_health(&self) -> Result<(BTreeMap<i64, CollectionHealth>, bool), CallError> {
        self.serving.with_state(|state| state.health()).await
    }

    /// Must run on the leader.
    pub async fn serving_counts(&self) -> Result<ServingCounts, CallError> {
        self.serving.with_state(|state| state.counts()).await
    }

    /// Calls `read` with a collection's record and the view that it came from. Fails if the collection is missing.
    async fn read_collection<T, R>(
        &self,
        request: &CallContext<T>,
        database: &str,
        collection: &str,
        read: impl FnOnce(&View<'_>, store::Collection) -> Result<R, CallError>,
    ) -> Result<R, CallError> {
        let view = self.metastore.view(&request.call).await?;
        let row = require_collection(&view, request.database(database), collection)?;
        read(&view, row)
    }

    async fn read_collection_by_id<T, R>(
        &self,
        request: &CallContext<T>,
        id: i64,
        read: impl FnOnce(&View<'_>, store::Collection) -> Result<R, CallError>,
    ) -> Result<R, CallError> {
        let view = self.metastore.view(&request.call).await?;
        let row = view.collection_by_id(id)?.ok_or(Rejection::CollectionIdNotFound { id })?;
        read(&view, row)
    }

    async fn collection<T>(
        &self,
        request: &CallContext<T>,
        database: &str,
        collection: &str,
    ) -> Result<store::Collection, CallError> {
        self.read_collection(request, database, collection, |_, row| Ok(row)).await
    }
}

impl Component for QueryCoord {
    fn methods(&self) -> &'static [MethodTable] {
        &[QueryCoord::METHODS, QueryCoord::OPERATOR_METHODS]
    }

    fn add_routes(&self, routes: Routes) -> Routes {
        routes
            .add_service(limited!(QueryCoordServer<_>, self.clone()))
            .add_service(limited!(ServingServer<_>, self.clone()))
    }

    fn leader_tasks(&self) -> Vec<Arc<dyn LeaderTask>> {
        vec![
            self.serving.clone(),
            Arc::new(backfill::BackfillTask { serving: self.serving.clone() }),
            Arc::new(cluster_replicas::ReplicaSettingsTask { config: self.serving.config.clone() }),
        ]
    }

    fn register_metrics(&self, registry: &mut Registry) {
        self.serving.metrics.register(registry);
    }
}
