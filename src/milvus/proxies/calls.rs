//! Sends a single RPC to a proxy, and classifies its failure.

use std::io;
use std::time::Duration;

use roost_state_machine::error::code;
use roost_state_machine::limits;
use roost_state_machine::pb::common::{self, MsgBase, MsgType};
use roost_state_machine::pb::proxy::proxy_client::ProxyClient;
use roost_state_machine::pb::proxy::{
    InvalidateCollMetaCacheRequest, InvalidateCredCacheRequest, InvalidateShardLeaderCacheRequest,
    RefreshPolicyInfoCacheRequest,
};
use tonic::{Code, Response, Status};

use super::invalidation::{Invalidation, StaleMeta};
use crate::nodes::milvus_channel::NodeChannel;

/// Milvus' operations on a proxy's policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PolicyOp {
    AddUserToRole = 1,
    RemoveUserFromRole = 2,
    GrantPrivilege = 3,
    RevokePrivilege = 4,
    /// Makes the proxy read the whole policy.
    Refresh = 7,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum ProxyError {
    #[error("{0}")]
    Unreachable(String),
    #[error("{0}")]
    ConnectionRefused(String),
    #[error("the proxy returned error {code}: {reason}")]
    Rejected { code: i32, reason: String },
    #[error("{0}")]
    Local(String),
}

impl ProxyError {
    pub(super) fn is_unreachable(&self) -> bool {
        matches!(self, ProxyError::Unreachable(_) | ProxyError::ConnectionRefused(_))
    }

    /// A proxy responds so, also to clients, while it is starting or stopping.
    pub(super) fn is_not_ready(&self) -> bool {
        matches!(self, ProxyError::Rejected { code: code::NOT_READY, .. })
    }

    pub(super) fn is_refused(&self) -> bool {
        matches!(self, ProxyError::ConnectionRefused(_))
    }

    pub(super) fn local(error: impl std::fmt::Display) -> Self {
        ProxyError::Local(error.to_string())
    }
}

pub(super) type Client = ProxyClient<NodeChannel>;

pub(super) async fn send(mut client: Client, invalidation: &Invalidation, timestamp: u64) -> Result<(), ProxyError> {
    let base = |msg_type: MsgType| Some(MsgBase { msg_type: msg_type.into(), timestamp, ..MsgBase::default() });
    match invalidation {
        Invalidation::Meta(StaleMeta { msg_type, database, collection, collection_id, partition }) => {
            let request = InvalidateCollMetaCacheRequest {
                base: base(*msg_type),
                db_name: database.clone(),
                collection_name: collection.clone(),
                collection_id: *collection_id,
                partition_name: partition.clone(),
            };
            await_status(client.invalidate_collection_meta_cache(request)).await
        }
        // Milvus sends this request without a base.
        Invalidation::ShardLeaders(id) => {
            let request = InvalidateShardLeaderCacheRequest { base: None, collection_i_ds: vec![*id] };
            await_status(client.invalidate_shard_leader_cache(request)).await
        }
        Invalidation::ShardLeadersBatch(ids) => {
            let request = InvalidateShardLeaderCacheRequest { base: None, collection_i_ds: ids.clone() };
            await_status(client.invalidate_shard_leader_cache(request)).await
        }
        Invalidation::User(name) => {
            let request = InvalidateCredCacheRequest { base: base(MsgType::Undefined), username: name.clone() };
            await_status(client.invalidate_credential_cache(request)).await
        }
        // The caller has already expanded the whole cache into individual invalidations, and updates the policy itself.
        Invalidation::Everything | Invalidation::Policy => Ok(()),
    }
}

pub(super) async fn change_policy(mut client: Client, op: PolicyOp, op_key: String) -> Result<(), ProxyError> {
    let request = RefreshPolicyInfoCacheRequest { base: Some(MsgBase::default()), op_type: op as i32, op_key };
    // After any operation a proxy compiles its whole policy.
    await_status_within(limits::PROXY_POLICY_TIMEOUT, client.refresh_policy_info_cache(request)).await
}

fn is_connection_refused(status: &Status) -> bool {
    let causes = std::iter::successors(std::error::Error::source(status), |cause| cause.source());
    causes
        .filter_map(|cause| cause.downcast_ref::<io::Error>())
        .any(|err| err.kind() == io::ErrorKind::ConnectionRefused)
}

pub(super) async fn await_status(
    call: impl Future<Output = Result<Response<common::Status>, Status>>,
) -> Result<(), ProxyError> {
    await_status_within(limits::PROXY_CALL_TIMEOUT, call).await
}

async fn await_status_within(
    timeout: Duration,
    call: impl Future<Output = Result<Response<common::Status>, Status>>,
) -> Result<(), ProxyError> {
    let unreachable = |reason: String| Err(ProxyError::Unreachable(reason));
    match tokio::time::timeout(timeout, call).await {
        Err(_) => unreachable(format!("no answer within {timeout:?}")),
        Ok(Err(status)) if is_connection_refused(&status) => Err(ProxyError::ConnectionRefused(status.to_string())),
        Ok(Err(status)) => match status.code() {
            // An older proxy without this call has no such cache.
            Code::Unimplemented => Ok(()),
            Code::Unavailable | Code::Cancelled | Code::Unknown | Code::DeadlineExceeded => {
                unreachable(status.to_string())
            }
            code => Err(ProxyError::Rejected { code: code as i32, reason: status.message().to_owned() }),
        },
        Ok(Ok(response)) => match response.into_inner() {
            common::Status { code: 0, .. } => Ok(()),
            common::Status { code, reason, .. } => Err(ProxyError::Rejected { code, reason }),
        },
    }
}
