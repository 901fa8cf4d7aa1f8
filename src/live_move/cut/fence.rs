//! Sets and lifts the fence in the old etcd.

use roost_cluster::leader::Leader;
use roost_migration::fence::{Fence, barrier_key, barrier_value};
use roost_state_machine::pb::etcd::api::compare::{CompareResult, CompareTarget, TargetUnion};
use roost_state_machine::pb::etcd::api::request_op::Request as Op;
use roost_state_machine::pb::etcd::api::{Compare, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};
use roost_state_machine::pb::etcd::kv::KeyValue;
use roost_state_machine::state::cluster::migration::live::RecordUnfenced;
use roost_state_machine::state::cluster::migration::{self, live};
use roost_state_machine::state::cluster::worker;

use crate::error::MoveError;
use crate::old_etcd::OldEtcdClient;

/// Milvus' counter of server ids, as it was read. Each change compares its revision, so that a transaction that is
/// late, or from a former leader, changes nothing.
pub(crate) struct Counter<'a> {
    etcd: &'a OldEtcdClient,
    root_path: &'a str,
    row: KeyValue,
}

impl<'a> Counter<'a> {
    pub async fn read(etcd: &'a OldEtcdClient, root_path: &'a str) -> Result<Self, MoveError> {
        let row = etcd.get(worker::counter_key(&worker::session_prefix(root_path))).await?;
        let row = row.ok_or_else(|| MoveError::Failed("the old etcd has no counter of server ids".to_owned()))?;
        Ok(Counter { etcd, root_path, row })
    }

    pub fn is_fenced(&self) -> bool {
        Fence::decode(&self.row.value).is_some()
    }

    /// Returns the revision of the fence.
    pub async fn fence(&mut self, digest: &[u8]) -> Result<i64, MoveError> {
        let fence = Fence::new(digest, Some(&self.row.value)).encode();
        self.swap(fence, put(barrier_key(self.root_path), barrier_value())).await
    }

    /// Writes the fence again, for a revision above that of the copy.
    pub async fn touch(&mut self) -> Result<i64, MoveError> {
        self.swap(self.row.value.clone(), put(barrier_key(self.root_path), barrier_value())).await
    }

    async fn swap(&mut self, value: Vec<u8>, other: Op) -> Result<i64, MoveError> {
        let unchanged = Compare {
            result: CompareResult::Equal.into(),
            target: CompareTarget::Mod.into(),
            key: self.row.key.clone(),
            target_union: Some(TargetUnion::ModRevision(self.row.mod_revision)),
            range_end: Vec::new(),
        };
        let success = [put(self.row.key.clone(), value.clone()), other].map(|op| RequestOp { request: Some(op) });
        let txn = TxnRequest { compare: vec![unchanged], success: success.into(), failure: Vec::new() };
        let revision =
            self.etcd.txn(txn).await?.ok_or_else(|| MoveError::blocked("a process of Milvus is starting"))?;
        self.row.value = value;
        self.row.mod_revision = revision;
        Ok(revision)
    }
}

fn put(key: Vec<u8>, value: Vec<u8>) -> Op {
    Op::RequestPut(PutRequest { key, value, ..PutRequest::default() })
}

/// Undoes in the old etcd what a failed cut may have done. It also writes the counter, in case the fence is late.
pub(crate) async fn lift(leader: &Leader, etcd: &OldEtcdClient, root_path: &str) -> Result<(), MoveError> {
    let digest = migration::current(leader.view()?.as_ref())?.digest;
    let ended = live::current(leader.view()?.as_ref())?.coordinator;
    let mut counter = Counter::read(etcd, root_path).await?;
    // Otherwise this may be the fence of a later leader.
    leader.raft().confirm_leader(leader.term()).await?;
    let fence = Fence::decode(&counter.row.value);
    if fence.as_ref().is_none_or(|fence| fence.is_of(&digest)) {
        let value = fence.map_or_else(|| counter.row.value.clone(), |fence| fence.next_id().into());
        let delete = DeleteRangeRequest { key: barrier_key(root_path), ..DeleteRangeRequest::default() };
        counter.swap(value, Op::RequestDeleteRange(delete)).await?;
    }
    if let Some(coordinator) = ended {
        // Its successor would wait for the session to expire.
        etcd.revoke(coordinator.lease).await?;
    }
    leader.propose(RecordUnfenced).await?;
    Ok(())
}
