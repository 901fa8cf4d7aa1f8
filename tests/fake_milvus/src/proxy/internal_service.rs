//! Serves the coordinator's calls to proxies, which invalidate caches and set rates.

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

#[tonic::async_trait]
impl Proxy for ProxyService {
    async fn invalidate_credential_cache(
        &self,
        request: Request<InvalidateCredCacheRequest>,
    ) -> RpcResult<common::Status> {
        let heard = self.acknowledge(request.metadata()).await?;
        if let Some(access) = &self.node.access {
            access.evict_password(&request.get_ref().username);
        }
        Ok(heard)
    }

    async fn refresh_policy_info_cache(
        &self,
        request: Request<RefreshPolicyInfoCacheRequest>,
    ) -> RpcResult<common::Status> {
        let heard = self.acknowledge(request.metadata()).await?;
        let Some(access) = self.node.access.clone() else { return Ok(heard) };
        let outcome = access.change_policy(self.node.clone(), request.into_inner()).await;
        Ok(outcome.map_or_else(Response::new, |()| heard))
    }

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
