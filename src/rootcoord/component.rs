//! Wires RootCoord into a node: its gRPC services, its cache, and the leader task that erases dropped collections.

use std::sync::Arc;

use futures::future::BoxFuture;
use prometheus_client::registry::Registry;
use roost_cluster::leader::LeaderTask;
use roost_cluster::method_table::MethodTable;
use roost_cluster::rpc::Middleware;
use roost_cluster::rpc::component::{Component, limited};
use roost_config::Config;
use roost_datacoord::DataCoord;
use roost_milvus::proxies::QuotaReporter;
use roost_milvus::services::NodeServices;
use roost_platform::process::series::{Series, on_scrape};
use roost_platform::process::shutdown::Shutdown;
use roost_querycoord::QueryCoord;
use roost_state_machine::pb::catalog::catalog_server::CatalogServer;
use roost_state_machine::pb::rootcoord::root_coord_server::RootCoordServer;
use tonic::service::Routes;

use crate::listing_layer::PolicyLayer;
use crate::operator::CatalogService;
use crate::{Catalog, DroppedCollectionGc, ListingLayer, MetadataCache, RootCoordService, cache_series};

impl RootCoordService {
    pub fn new(services: &NodeServices, config: &Config, datacoord: DataCoord, querycoord: QueryCoord) -> Self {
        let cache = MetadataCache::new(services.raft.clone(), &config.cache);
        let quota = QuotaReporter::new(
            services.metastore.clone(),
            services.raft.clone(),
            services.proxies.clone(),
            services.node_loads.clone(),
        );
        let catalog = Catalog::new(services.metastore.clone(), cache, &services.milvus);
        let ids = catalog.allocated_ids.clone();
        let help = "Ids that this node has given to Milvus' processes";
        let count = move || vec![Series::gauge("milvus_rootcoord_id_alloc_count", help, ids.get() as f64).untyped()];
        services.metrics.register_unprefixed(|registry| on_scrape(registry, count));
        RootCoordService {
            catalog,
            accounts: services.accounts.clone(),
            policy: services.policy.clone(),
            oracle: services.oracle.clone(),
            health: services.health.clone(),
            quota,
            system: services.system_info.clone(),
            proxies: services.proxies.clone(),
            datacoord,
            querycoord,
        }
    }
}

impl Component for RootCoordService {
    fn methods(&self) -> &'static [MethodTable] {
        &[RootCoordService::METHODS, CatalogService::METHODS]
    }

    fn add_routes(&self, routes: Routes) -> Routes {
        let rootcoord = PolicyLayer(self.accounts.clone()).wrap(limited!(RootCoordServer<_>, self.clone()));
        routes
            .add_service(ListingLayer(Arc::new(self.clone())).wrap(rootcoord))
            .add_service(limited!(CatalogServer<_>, CatalogService { catalog: self.catalog.clone() }))
    }

    fn leader_tasks(&self) -> Vec<Arc<dyn LeaderTask>> {
        vec![DroppedCollectionGc::new()]
    }

    fn serve(&self, shutdown: Shutdown) -> BoxFuture<'static, ()> {
        Box::pin(self.catalog.cache.clone().run(shutdown))
    }

    fn register_metrics(&self, registry: &mut Registry) {
        let cache = self.catalog.cache.clone();
        on_scrape(registry, move || cache_series(&cache));
    }
}
