//! Prevents callers that use `milvus.password` from writing under `<root>/config/`. Roost applies those keys as
//! settings, so such a write could, for example, expire users' data or disable the audit log.

use std::sync::Arc;

use roost_state_machine::pb::etcd::api::request_op::Request as Op;
use roost_state_machine::pb::etcd::api::{DeleteRangeRequest, PutRequest, TxnRequest};
use roost_state_machine::pb::etcd::election::{CampaignRequest, ProclaimRequest, ResignRequest};
use roost_state_machine::pb::etcd::lock::{LockRequest, UnlockRequest};
use tonic::Request;

use super::error::{EtcdError, SECRET_REQUIRED};

/// Exempt because Milvus' coordinator writes it at startup. Roost reads `streaming.wal` only from a node's files.
const WRITTEN_BY_MILVUS: &[u8] = b"mqtype";

/// The protected key prefix, attached as an extension to requests that must not write under it.
#[derive(Clone)]
pub(super) struct SettingKeys(Arc<[u8]>);

impl SettingKeys {
    pub(super) fn new(root: &str) -> Self {
        SettingKeys(format!("{root}/config/").into_bytes().into())
    }

    fn contains(&self, key: &[u8]) -> bool {
        key.starts_with(&self.0)
    }

    /// Whether a lock or election with this name would create protected keys. Its keys are stored under `<name>/`.
    fn contains_queue(&self, name: &[u8]) -> bool {
        self.contains(&[name, b"/"].concat())
    }
}

pub(super) fn check(request: &Request<impl WriteRequest>) -> Result<(), EtcdError> {
    match request.extensions().get::<SettingKeys>() {
        Some(keys) if request.get_ref().touches(keys) => Err(SECRET_REQUIRED),
        _ => Ok(()),
    }
}

/// A request that may put or delete keys.
pub(super) trait WriteRequest {
    fn touches(&self, keys: &SettingKeys) -> bool;
}

impl WriteRequest for PutRequest {
    fn touches(&self, keys: &SettingKeys) -> bool {
        self.key.strip_prefix(&*keys.0).is_some_and(|name| name != WRITTEN_BY_MILVUS)
    }
}

impl WriteRequest for DeleteRangeRequest {
    fn touches(&self, keys: &SettingKeys) -> bool {
        let begins_before = self.key[..] < keys.0[..];
        let reaches_prefix = self.range_end == [0] || self.range_end[..] > keys.0[..];
        keys.contains(&self.key) || begins_before && reaches_prefix
    }
}

impl WriteRequest for TxnRequest {
    fn touches(&self, keys: &SettingKeys) -> bool {
        self.success.iter().chain(&self.failure).any(|operation| match &operation.request {
            Some(Op::RequestPut(put)) => put.touches(keys),
            Some(Op::RequestDeleteRange(delete)) => delete.touches(keys),
            Some(Op::RequestTxn(nested)) => nested.touches(keys),
            Some(Op::RequestRange(_)) | None => false,
        })
    }
}

impl WriteRequest for LockRequest {
    fn touches(&self, keys: &SettingKeys) -> bool {
        keys.contains_queue(&self.name)
    }
}

impl WriteRequest for UnlockRequest {
    fn touches(&self, keys: &SettingKeys) -> bool {
        keys.contains(&self.key)
    }
}

impl WriteRequest for CampaignRequest {
    fn touches(&self, keys: &SettingKeys) -> bool {
        keys.contains_queue(&self.name)
    }
}

impl WriteRequest for ProclaimRequest {
    fn touches(&self, keys: &SettingKeys) -> bool {
        self.leader.as_ref().is_some_and(|leader| keys.contains(&leader.key))
    }
}

impl WriteRequest for ResignRequest {
    fn touches(&self, keys: &SettingKeys) -> bool {
        self.leader.as_ref().is_some_and(|leader| keys.contains(&leader.key))
    }
}
