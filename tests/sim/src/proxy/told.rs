//! Serves the coordinator's calls to proxies, which invalidate caches and set rates. The simulated proxy has no caches
//! and applies no rates, so it only confirms them.

use std::sync::Arc;

use tonic::{Request, Response};

use crate::component::Answer;
use crate::node::Node;
use crate::orders::meant;
use roost::error::ok_status;
use roost::pb::common;
use roost::pb::proxy::proxy_server::Proxy;
use roost::pb::proxy::{
    InvalidateCollMetaCacheRequest, InvalidateCredCacheRequest, InvalidateShardLeaderCacheRequest,
    RefreshPolicyInfoCacheRequest, SetRatesRequest,
};

/// The service that the coordinator calls on a proxy.
pub struct Told {
    node: Arc<Node>,
}

impl Told {
    pub fn new(node: Arc<Node>) -> Self {
        Told { node }
    }

    async fn hears<T>(&self, request: Request<T>) -> Answer<common::Status> {
        self.node.reachable().await;
        self.node.awake().await;
        meant(&self.node, request.metadata())?;
        Ok(Response::new(ok_status()))
    }
}

/// Defines handlers that confirm.
macro_rules! heard {
    ($($name:ident($request:ty);)*) => {
        #[tonic::async_trait]
        impl Proxy for Told {
            $( async fn $name(&self, request: Request<$request>) -> Answer<common::Status> {
                self.hears(request).await
            } )*
        }
    };
}

heard! {
    invalidate_collection_meta_cache(InvalidateCollMetaCacheRequest);
    invalidate_shard_leader_cache(InvalidateShardLeaderCacheRequest);
    invalidate_credential_cache(InvalidateCredCacheRequest);
    refresh_policy_info_cache(RefreshPolicyInfoCacheRequest);
    set_rates(SetRatesRequest);
}
