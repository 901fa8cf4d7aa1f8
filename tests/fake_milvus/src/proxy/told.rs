//! Serves the coordinator's calls to proxies, which invalidate caches and set rates. The simulated proxy checks
//! neither passwords nor grants, so it only confirms their invalidation.

use std::sync::Arc;

use tonic::metadata::MetadataMap;
use tonic::{Request, Response};

use super::rates::Rates;
use crate::component::{Answer, Component};
use crate::node::Node;
use crate::orders::meant;
use roost_core::error::ok_status;
use roost_core::pb::common;
use roost_core::pb::milvus::{GetMetricsRequest, GetMetricsResponse};
use roost_core::pb::proxy::proxy_server::Proxy;
use roost_core::pb::proxy::{
    InvalidateCollMetaCacheRequest, InvalidateCredCacheRequest, InvalidateShardLeaderCacheRequest,
    RefreshPolicyInfoCacheRequest, SetRatesRequest,
};

/// The service that the coordinator calls on a proxy.
pub struct Told {
    node: Arc<Node>,
    rates: Arc<Rates>,
}

impl Told {
    pub fn new(node: Arc<Node>, rates: Arc<Rates>) -> Self {
        Told { node, rates }
    }

    async fn hears(&self, metadata: &MetadataMap) -> Answer<common::Status> {
        self.node.reachable().await;
        self.node.awake().await;
        meant(&self.node, metadata)?;
        Ok(Response::new(ok_status()))
    }
}

/// Defines the service, in which the listed handlers only confirm.
macro_rules! heard {
    ($($name:ident($request:ty);)*) => {
        #[tonic::async_trait]
        impl Proxy for Told {
            $( async fn $name(&self, request: Request<$request>) -> Answer<common::Status> {
                self.hears(request.metadata()).await
            } )*

            async fn invalidate_collection_meta_cache(
                &self,
                request: Request<InvalidateCollMetaCacheRequest>,
            ) -> Answer<common::Status> {
                let heard = self.hears(request.metadata()).await?;
                self.node.caches.evict(request.get_ref(), self.node.is_3());
                Ok(heard)
            }

            async fn invalidate_shard_leader_cache(
                &self,
                request: Request<InvalidateShardLeaderCacheRequest>,
            ) -> Answer<common::Status> {
                let heard = self.hears(request.metadata()).await?;
                self.node.caches.evict_leaders(&request.get_ref().collection_i_ds);
                Ok(heard)
            }

            async fn set_rates(&self, request: Request<SetRatesRequest>) -> Answer<common::Status> {
                let heard = self.hears(request.metadata()).await?;
                self.rates.set(request.into_inner().root_limiter.unwrap_or_default());
                Ok(heard)
            }

            async fn get_proxy_metrics(&self, request: Request<GetMetricsRequest>) -> Answer<GetMetricsResponse> {
                Component::new(self.node.clone()).metrics(request).await
            }
        }
    };
}

heard! {
    invalidate_credential_cache(InvalidateCredCacheRequest);
    refresh_policy_info_cache(RefreshPolicyInfoCacheRequest);
}
