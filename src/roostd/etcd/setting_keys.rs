//! Keeps `milvus.password` from writing the keys below `<root>/config/`. Roost follows them, so they would do all that
//! `config/alter` does: make rows expire, or silence the audit log.

use std::sync::Arc;

use roost_core::pb::etcd::api::request_op::Request as Op;
use roost_core::pb::etcd::api::{DeleteRangeRequest, PutRequest, TxnRequest};
use roost_core::pb::etcd::election::{CampaignRequest, ProclaimRequest, ResignRequest};
use roost_core::pb::etcd::lock::{LockRequest, UnlockRequest};
use tonic::Request;

use super::error::{NOT_FOR_MILVUS, Refusal};

/// Milvus' own coordinator stores this one at its start. Roost takes `streaming.wal` only from a node's files.
const WRITTEN_BY_MILVUS: &[u8] = b"mqtype";

/// The prefix of the keys. It is an extension of the requests that must not write them.
#[derive(Clone)]
pub(super) struct SettingKeys(Arc<[u8]>);

impl SettingKeys {
    pub(super) fn below(root: &str) -> Self {
        SettingKeys(format!("{root}/config/").into_bytes().into())
    }

    fn contain(&self, key: &[u8]) -> bool {
        key.starts_with(&self.0)
    }

    /// The keys of a lock or an election are below its name.
    fn contain_queue(&self, name: &[u8]) -> bool {
        self.contain(&[name, b"/"].concat())
    }
}

pub(super) fn check(request: &Request<impl Write>) -> Result<(), Refusal> {
    match request.extensions().get::<SettingKeys>() {
        Some(keys) if request.get_ref().touches(keys) => Err(NOT_FOR_MILVUS),
        _ => Ok(()),
    }
}

/// A request that may put or delete keys.
pub(super) trait Write {
    fn touches(&self, keys: &SettingKeys) -> bool;
}

impl Write for PutRequest {
    fn touches(&self, keys: &SettingKeys) -> bool {
        self.key.strip_prefix(&*keys.0).is_some_and(|name| name != WRITTEN_BY_MILVUS)
    }
}

impl Write for DeleteRangeRequest {
    fn touches(&self, keys: &SettingKeys) -> bool {
        let begins_before = self.key[..] < keys.0[..];
        let reaches_them = self.range_end == [0] || self.range_end[..] > keys.0[..];
        keys.contain(&self.key) || begins_before && reaches_them
    }
}

impl Write for TxnRequest {
    fn touches(&self, keys: &SettingKeys) -> bool {
        self.success.iter().chain(&self.failure).any(|operation| match &operation.request {
            Some(Op::RequestPut(put)) => put.touches(keys),
            Some(Op::RequestDeleteRange(delete)) => delete.touches(keys),
            Some(Op::RequestTxn(nested)) => nested.touches(keys),
            Some(Op::RequestRange(_)) | None => false,
        })
    }
}

impl Write for LockRequest {
    fn touches(&self, keys: &SettingKeys) -> bool {
        keys.contain_queue(&self.name)
    }
}

impl Write for UnlockRequest {
    fn touches(&self, keys: &SettingKeys) -> bool {
        keys.contain(&self.key)
    }
}

impl Write for CampaignRequest {
    fn touches(&self, keys: &SettingKeys) -> bool {
        keys.contain_queue(&self.name)
    }
}

impl Write for ProclaimRequest {
    fn touches(&self, keys: &SettingKeys) -> bool {
        self.leader.as_ref().is_some_and(|leader| keys.contain(&leader.key))
    }
}

impl Write for ResignRequest {
    fn touches(&self, keys: &SettingKeys) -> bool {
        self.leader.as_ref().is_some_and(|leader| keys.contain(&leader.key))
    }
}
