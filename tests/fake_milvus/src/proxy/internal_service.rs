//! Serves the coordinator's calls to proxies, which invalidate caches and set rates. The simulated proxy checks
//! neither passwords nor grants, so it only confirms their invalidation.

use std::sync::Arc;

use roost_state_machine::error::ok_status;
use roost_state_machine::pb::common;
use roost_state_machine::pb::milvus::{GetMetricsRequest, GetMetricsResponse};
use roost_state_machine::pb::proxy::proxy_server::Proxy;
use roost_state_machine::pb::proxy::{
    InvalidateCollMetaCacheRequest, InvalidateCredCacheRequest, InvalidateShardLeaderCacheRequest,
    RefreshPolicyInfoCacheRequest, SetRatesRequest,
};
use tonic::metadata::MetadataMap;
use tonic::{Request, Response};

use super::rates::RateLimiter;
use crate::component::{NodeService, RpcResult};
use crate::manager::admit;
use crate::node::Node;

/// The service that the coordinator calls on a proxy.
pub struct ProxyService {
    node: Arc<Node>,
    rates: Arc<RateLimiter>,
}

impl ProxyService {
    pub fn new(node: Arc<Node>, rates: Arc<RateLimiter>) -> Self {
        ProxyService { node, rates }
    }

    async fn acknowledge(&self, metadata: &MetadataMap) -> RpcResult<common::Status> {
        admit(&self.node, metadata).await?;
        Ok(Response::new(ok_status()))
    }
}

/// Implements the service. The listed handlers only return success.
macro_rules! impl_proxy_service {
    ($($name:ident($request:ty);)*) => {
        #[tonic::async_trait]
        impl Proxy for ProxyService {
            $( async fn $name(&self, request: Request<$request>) -> RpcResult<common::Status> {
                self.acknowledge(request.metadata()).await
            } )*

            async fn invalidate_collection_meta_cache(
                &self,
                request: Request<InvalidateCollMetaCacheRequest>,
            ) -> RpcResult<common::Status> {
                let heard = self.acknowledge(request.metadata()).await?;
                self.node.caches.evict(request.get_ref(), self.node.is_v3());
                Ok(heard)
            }

            async fn invalidate_shard_leader_cache(
                &self,
                request: Request<InvalidateShardLeaderCacheRequest>,
            ) -> RpcResult<common::Status> {
                let heard = self.acknowledge(request.metadata()).await?;
                self.node.caches.evict_leaders(&request.get_ref().collection_i_ds);
                Ok(heard)
            }

            async fn set_rates(&self, request: Request<SetRatesRequest>) -> RpcResult<common::Status> {
                let heard = self.acknowledge(request.metadata()).await?;
                self.rates.set(request.into_inner().root_limiter.unwrap_or_default());
                Ok(heard)
            }

            async fn get_proxy_metrics(&self, request: Request<GetMetricsRequest>) -> RpcResult<GetMetricsResponse> {
                NodeService::new(self.node.clone()).metrics(request).await
            }
        }
    };
}

impl_proxy_service! {
    invalidate_credential_cache(InvalidateCredCacheRequest);
    refresh_policy_info_cache(RefreshPolicyInfoCacheRequest);
}
