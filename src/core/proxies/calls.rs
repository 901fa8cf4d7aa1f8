//! Single calls to a proxy, and what their failures say about it.

use std::io;
use std::time::Duration;

use tonic::{Code, Response, Status};

use super::invalidation::{Invalidation, StaleMeta};
use crate::error::code;
use crate::limits;
use crate::nodes::milvus_channel::NodeChannel;
use crate::pb::common::{self, MsgBase, MsgType};
use crate::pb::proxy::proxy_client::ProxyClient;
use crate::pb::proxy::{
    InvalidateCollMetaCacheRequest, InvalidateCredCacheRequest, InvalidateShardLeaderCacheRequest,
    RefreshPolicyInfoCacheRequest,
};

/// Milvus' code for reading all grants again.
const CACHE_REFRESH: i32 = 7;

/// The reason why a request to the proxy failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error("{0}")]
    Unreachable(String),
    /// Nothing listens at its address.
    #[error("{0}")]
    Closed(String),
    #[error("the proxy returned error {code}: {reason}")]
    Refused { code: i32, reason: String },
    #[error("{0}")]
    Here(String),
}

impl Error {
    pub(super) fn is_unreachable(&self) -> bool {
        matches!(self, Error::Unreachable(_) | Error::Closed(_))
    }

    /// A proxy that starts or stops answers with "not ready".
    pub(super) fn shows_no_service(&self) -> bool {
        matches!(self, Error::Closed(_) | Error::Refused { code: code::NOT_READY, .. })
    }
}

pub(super) type Client = ProxyClient<NodeChannel>;

pub(super) async fn send(mut client: Client, thing: &Invalidation, timestamp: u64) -> Result<(), Error> {
    let base = |why: MsgType| Some(MsgBase { msg_type: why.into(), timestamp, ..MsgBase::default() });
    match thing {
        Invalidation::Meta(StaleMeta { why, database, collection, collection_id, partition }) => {
            let request = InvalidateCollMetaCacheRequest {
                base: base(*why),
                db_name: database.clone(),
                collection_name: collection.clone(),
                collection_id: *collection_id,
                partition_name: partition.clone(),
            };
            answered(client.invalidate_collection_meta_cache(request)).await
        }
        // Milvus sends this request without a base.
        Invalidation::Leaders(id) => {
            let request = InvalidateShardLeaderCacheRequest { base: None, collection_i_ds: vec![*id] };
            answered(client.invalidate_shard_leader_cache(request)).await
        }
        Invalidation::ManyLeaders(ids) => {
            let request = InvalidateShardLeaderCacheRequest { base: None, collection_i_ds: ids.clone() };
            answered(client.invalidate_shard_leader_cache(request)).await
        }
        Invalidation::User(name) => {
            let request = InvalidateCredCacheRequest { base: base(MsgType::Undefined), username: name.clone() };
            answered(client.invalidate_credential_cache(request)).await
        }
        Invalidation::Policy => {
            let (base, op_key) = (base(MsgType::Undefined), String::new());
            let request = RefreshPolicyInfoCacheRequest { base, op_type: CACHE_REFRESH, op_key };
            answered_within(limits::PROXY_POLICY_WAIT, client.refresh_policy_info_cache(request)).await
        }
        // Was expanded before.
        Invalidation::Everything => Ok(()),
    }
}

fn is_connection_refused(status: &Status) -> bool {
    let causes = std::iter::successors(std::error::Error::source(status), |cause| cause.source());
    causes.filter_map(|cause| cause.downcast_ref::<io::Error>()).any(|it| it.kind() == io::ErrorKind::ConnectionRefused)
}

pub(super) async fn answered(
    call: impl Future<Output = Result<Response<common::Status>, Status>>,
) -> Result<(), Error> {
    answered_within(limits::PROXY_CALL_WAIT, call).await
}

async fn answered_within(
    wait: Duration,
    call: impl Future<Output = Result<Response<common::Status>, Status>>,
) -> Result<(), Error> {
    let unreachable = |why: String| Err(Error::Unreachable(why));
    match tokio::time::timeout(wait, call).await {
        Err(_) => unreachable(format!("no answer within {wait:?}")),
        Ok(Err(status)) if is_connection_refused(&status) => Err(Error::Closed(status.to_string())),
        Ok(Err(status)) => match status.code() {
            // An older proxy without this call has no such cache.
            Code::Unimplemented => Ok(()),
            Code::Unavailable | Code::Cancelled | Code::Unknown | Code::DeadlineExceeded => {
                unreachable(status.to_string())
            }
            code => Err(Error::Refused { code: code as i32, reason: status.message().to_owned() }),
        },
        Ok(Ok(answer)) => match answer.into_inner() {
            common::Status { code: 0, .. } => Ok(()),
            common::Status { code, reason, .. } => Err(Error::Refused { code, reason }),
        },
    }
}
