//! The FIFO queue of keys behind the Lock and Election services. Each waiter puts a leased key under a prefix and
//! acquires the lock once no older key is left. The key format is that of etcd's client recipes, so they can share a
//! prefix with both services.

use std::sync::Arc;
use std::time::Instant;

use roost_cluster::call::Call;
use roost_state_machine::pb::etcd::api::compare::{CompareResult, CompareTarget, TargetUnion};
use roost_state_machine::pb::etcd::api::range_request::{SortOrder, SortTarget};
use roost_state_machine::pb::etcd::api::request_op::Request as Op;
use roost_state_machine::pb::etcd::api::response_op::Response as OpResponse;
use roost_state_machine::pb::etcd::api::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, RequestOp, ResponseHeader, TxnRequest,
    TxnResponse,
};
use roost_state_machine::pb::etcd::kv;
use roost_state_machine::pb::etcd::kv::event::EventType;
use roost_state_machine::state::keyspace::GrantLease;
use tokio::sync::{Semaphore, SemaphorePermit};
use tonic::{Code, Status};

use super::EtcdKeyspace;
use super::error::{STOPPED, TIMEOUT, TOO_MANY_REQUESTS};
use super::watch::{KeySubscription, SubscriptionError, WatchHub};
use crate::lease::random_id;
use crate::limits;

/// Maximum number of waiting Lock and Campaign calls. Half of [`limits::ETCD_CALLS_MAX`] stays free for quick calls.
const LOCK_WAITERS_MAX: usize = limits::ETCD_CALLS_MAX / 2;

/// The TTL that etcd gives a lock or campaign that names no lease.
const SESSION_TTL_S: i64 = 60;

/// The queues in one node's key space. Cheap to clone.
#[derive(Clone)]
pub struct LockQueue {
    pub keyspace: EtcdKeyspace,
    hub: Arc<WatchHub>,
    waiters: Arc<Semaphore>,
}

/// A key in the queue, and the response header of the transaction that enqueued it.
pub struct QueuedKey {
    pub key: Vec<u8>,
    /// The revision that created the key.
    pub revision: i64,
    pub header: Option<ResponseHeader>,
    /// The stored key-value pair, if the key was already queued.
    pub existing: Option<kv::KeyValue>,
}

/// Why a waiter did not reach the head of the queue.
pub enum LockWaitError {
    /// The key is gone: its lease ended, or a client deleted it.
    KeyGone,
    Failed(Status),
}

impl From<Status> for LockWaitError {
    fn from(status: Status) -> Self {
        LockWaitError::Failed(status)
    }
}

impl LockQueue {
    pub fn new(keyspace: EtcdKeyspace, hub: Arc<WatchHub>) -> Self {
        LockQueue { keyspace, hub, waiters: Arc::new(Semaphore::new(LOCK_WAITERS_MAX)) }
    }

    /// Returns `lease`, or grants a new lease with the default session TTL if `lease` is 0.
    pub async fn lease(&self, call: &Call, lease: i64) -> Result<i64, Status> {
        if lease != 0 {
            return Ok(lease);
        }
        let id = random_id();
        self.keyspace.submit(&sub_call(call), GrantLease { id, ttl_s: SESSION_TTL_S }).await?;
        Ok(id)
    }

    /// Adds the lease's key at the end of the queue, unless the key is already queued.
    pub async fn enqueue(&self, call: &Call, name: &[u8], lease: i64, value: Vec<u8>) -> Result<QueuedKey, Status> {
        // As in etcd, the key ends with the lease ID in unsigned, unpadded hexadecimal.
        let key = [prefix(name).as_slice(), format!("{lease:x}").as_bytes()].concat();
        let put = PutRequest { key: key.clone(), value, lease, ..Default::default() };
        let request = TxnRequest {
            compare: vec![created_at(&key, 0)],
            success: vec![op(Op::RequestPut(put))],
            failure: vec![op(Op::RequestRange(RangeRequest { key: key.clone(), ..Default::default() }))],
        };
        let mut response = self.keyspace.txn(&sub_call(call), request).await.map_err(strip_code)?;
        let existing = take_ranges(&mut response).pop().and_then(|mut range| range.kvs.pop());
        let current = response.header.as_ref().map_or(0, |header| header.revision);
        let revision = existing.as_ref().map_or(current, |existing| existing.create_revision);
        Ok(QueuedKey { key, revision, header: response.header, existing })
    }

    /// Waits until no older key is left under the prefix. As in etcd, returns the header of the final read, or `None`
    /// if the call did not have to wait.
    pub async fn wait(
        &self,
        call: &Call,
        name: &[u8],
        queued: &QueuedKey,
    ) -> Result<Option<ResponseHeader>, LockWaitError> {
        let mut permit: Option<SemaphorePermit<'_>> = None;
        loop {
            let predecessor = RangeRequest {
                key: prefix(name),
                range_end: prefix_end(name),
                max_create_revision: queued.revision - 1,
                sort_order: SortOrder::Descend.into(),
                sort_target: SortTarget::Create.into(),
                limit: 1,
                ..Default::default()
            };
            let own_key = RangeRequest { key: queued.key.clone(), ..Default::default() };
            let success = vec![op(Op::RequestRange(predecessor)), op(Op::RequestRange(own_key))];
            let read = TxnRequest { success, ..Default::default() };
            let mut response = self.keyspace.txn(&sub_call(call), read).await.map_err(strip_code)?;
            let mut ranges = take_ranges(&mut response);
            let own_key = ranges.pop().and_then(|mut range| range.kvs.pop());
            if own_key.is_none_or(|own_key| own_key.create_revision != queued.revision) {
                return Err(LockWaitError::KeyGone);
            }
            let Some(predecessor) = ranges.pop().and_then(|mut range| range.kvs.pop()) else {
                return Ok(permit.and(response.header));
            };
            if permit.is_none() {
                permit = Some(self.waiters.try_acquire().map_err(|_| TOO_MANY_REQUESTS.status())?);
            }
            let revision = response.header.map_or(0, |header| header.revision);
            let mut theirs = self.watch(&predecessor.key, revision)?;
            let mut ours = self.watch(&queued.key, revision)?;
            // Whichever key is deleted first, the next read of the queue shows the outcome.
            tokio::select! {
                result = wait_deleted(&mut theirs) => result?,
                result = wait_deleted(&mut ours) => result?,
                () = tokio::time::sleep_until(call.deadline.into()) => return Err(TIMEOUT.status().into()),
            }
        }
    }

    /// Subscribes to the changes of one key after a revision.
    pub fn watch(&self, key: &[u8], after: i64) -> Result<KeySubscription, Status> {
        self.hub.subscribe(key, b"", after + 1).map_err(subscription_status)
    }

    /// Subscribes to the changes under a prefix after a revision.
    pub fn watch_prefix(&self, name: &[u8], after: i64) -> Result<KeySubscription, Status> {
        self.hub.subscribe(&prefix(name), &prefix_end(name), after + 1).map_err(subscription_status)
    }

    /// Reads the oldest key under the prefix.
    pub async fn first(&self, call: &Call, name: &[u8]) -> Result<RangeResponse, Status> {
        let request = RangeRequest {
            key: prefix(name),
            range_end: prefix_end(name),
            sort_target: SortTarget::Create.into(),
            limit: 1,
            ..Default::default()
        };
        self.keyspace.range(&sub_call(call), request).await.map_err(strip_code)
    }

    /// Executes `then` if the key's create revision still equals `revision`.
    pub async fn txn_if_created(
        &self,
        call: &Call,
        key: &[u8],
        revision: i64,
        then: Op,
    ) -> Result<TxnResponse, Status> {
        let request =
            TxnRequest { compare: vec![created_at(key, revision)], success: vec![op(then)], ..Default::default() };
        self.keyspace.txn(&sub_call(call), request).await.map_err(strip_code)
    }

    /// Returns a guard that deletes the key on drop unless disarmed, because the caller may disconnect at any time.
    pub fn guard(&self, call: &Call, queued: &QueuedKey) -> LockGuard {
        let cleanup = (self.clone(), call.clone(), queued.key.clone(), queued.revision);
        LockGuard { cleanup: Some(cleanup) }
    }
}

/// Deletes a queued key when dropped. [`LockQueue::guard`] creates it.
pub struct LockGuard {
    cleanup: Option<(LockQueue, Call, Vec<u8>, i64)>,
}

impl LockGuard {
    pub fn disarm(mut self) {
        self.cleanup = None;
    }

    /// Deletes the key before returning, so that a caller that retries does not find the key of its failed call.
    pub async fn withdraw(mut self) {
        if let Some(deletion) = self.deletion() {
            // The spawned deletion survives a client disconnect. Joining fails only if the runtime shuts down.
            let _ = tokio::spawn(deletion).await;
        }
    }

    fn deletion(&mut self) -> Option<impl Future<Output = ()> + Send + use<>> {
        let (locks, mut call, key, revision) = self.cleanup.take()?;
        Some(async move {
            call.deadline = Instant::now() + limits::CALL_TIMEOUT_DEFAULT;
            let delete = Op::RequestDeleteRange(DeleteRangeRequest { key: key.clone(), ..Default::default() });
            if let Err(error) = locks.txn_if_created(&call, &key, revision, delete).await {
                tracing::info!(%error, "cannot delete a queued key; it stays until its lease ends");
            }
        })
    }
}

impl Drop for LockGuard {
    fn drop(&mut self) {
        let Some(deletion) = self.deletion() else { return };
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(deletion);
        }
    }
}

/// Waits until the subscription's key is deleted.
async fn wait_deleted(subscription: &mut KeySubscription) -> Result<(), Status> {
    loop {
        match subscription.next().await {
            Ok((_, events)) if events.iter().any(|event| event.r#type == EventType::Delete as i32) => return Ok(()),
            Ok(_) => {}
            // The deletion may be in compacted history. The next read of the queue shows it.
            Err(SubscriptionError::Compacted) => return Ok(()),
            Err(error) => return Err(subscription_status(error)),
        }
    }
}

pub fn subscription_status(error: SubscriptionError) -> Status {
    match error {
        SubscriptionError::Closed => STOPPED.status(),
        SubscriptionError::EmptyRange | SubscriptionError::Compacted => Status::unknown(format!("etcdserver: {error}")),
    }
}

/// Returns the call for one step of a long wait: it has the default timeout, capped by the overall deadline.
pub fn sub_call(call: &Call) -> Call {
    let deadline = Instant::now() + limits::CALL_TIMEOUT_DEFAULT;
    Call { deadline: call.deadline.min(deadline), ..call.clone() }
}

/// etcd's Lock and Election services use an internal KV client, so KV errors reach their callers with code Unknown.
pub fn strip_code(status: Status) -> Status {
    match status.code() {
        Code::InvalidArgument | Code::NotFound | Code::FailedPrecondition => Status::unknown(status.message()),
        _ => status,
    }
}

fn prefix(name: &[u8]) -> Vec<u8> {
    [name, b"/"].concat()
}

/// Returns the exclusive range end of the prefix: `0` is the byte after `/`.
fn prefix_end(name: &[u8]) -> Vec<u8> {
    [name, b"0"].concat()
}

fn op(request: Op) -> RequestOp {
    RequestOp { request: Some(request) }
}

/// Builds a compare that succeeds if `revision` created the key or, for 0, if the key does not exist.
fn created_at(key: &[u8], revision: i64) -> Compare {
    Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Create.into(),
        key: key.to_vec(),
        target_union: Some(TargetUnion::CreateRevision(revision)),
        ..Default::default()
    }
}

fn take_ranges(response: &mut TxnResponse) -> Vec<RangeResponse> {
    let range = |reply| match reply {
        Some(OpResponse::ResponseRange(range)) => Some(range),
        _ => None,
    };
    response.responses.drain(..).filter_map(|reply| range(reply.response)).collect()
}
