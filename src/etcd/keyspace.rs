//! Executes key space requests, from validation to response. It backs the KV, Lock and Election services.

use std::sync::Arc;
use std::time::UNIX_EPOCH;

use prost::Message;
use roost_cluster::call::Call;
use roost_cluster::raft_node::RaftNode;
use roost_cluster::relay::Relay;
use roost_raft::kv::Read;
use roost_state_machine::pb::etcd::api;
use roost_state_machine::pb::etcd::api::request_op::Request as Op;
use roost_state_machine::state::keyspace::{
    self, CompactHistory, Compacted, DeleteKeys, KeyspaceError, MvccError, PutKey, Refusable, RunTxn, Written,
    woodpecker,
};
use roost_state_machine::state::streaming::quarantine;
use roost_state_machine::state::{Apply, Command, StoredReply};
use tokio::sync::Semaphore;
use tonic::Status;

use super::error::{self, QUARANTINE, REQUEST_TOO_LARGE, TIMEOUT, keyspace_status, query_status};
use super::{HeaderBuilder, validate};
use crate::limits;

/// The Raft entry overhead that etcd counts toward its request size limit.
const ETCD_REQUEST_ENVELOPE_BYTES: usize = 18;
/// Maximum number of concurrent reads of ranges with many keys. Each read uses a blocking thread and up to
/// [`NORMAL_REPLY_BYTES_MAX`]. Further reads wait.
const ETCD_SCANS_MAX: usize = 4;
/// A read whose reply exceeds this size is restarted as a large read. Large reads run one at a time.
const NORMAL_REPLY_BYTES_MAX: usize = 8 << 20;
/// Maximum number of concurrent hashes over the whole history. Running more in parallel would only slow them down.
const ETCD_HASHES_MAX: usize = 1;

/// The key space as one node serves it. Cheap to clone.
#[derive(Clone)]
pub struct EtcdKeyspace {
    raft: Arc<dyn RaftNode>,
    relay: Arc<Relay>,
    headers: HeaderBuilder,
    scans: Arc<Semaphore>,
    hashes: Arc<Semaphore>,
    large_reads: Arc<Semaphore>,
    reply_bytes_max: usize,
}

/// How much a read touches. This decides where the read runs, and how many others may run at the same time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadCost {
    /// A bounded number of rows, read on the calling thread.
    Point,
    /// Any number of keys, read on a blocking thread with limited concurrency.
    Scan,
    /// A scan whose reply needs so much memory that only one runs at a time.
    Large,
    /// All revisions of all keys, which takes seconds. These reads have their own queue, so that they do not delay
    /// ranges.
    History,
}

impl ReadCost {
    fn scan_if(is_scan: bool) -> Self {
        if is_scan { ReadCost::Scan } else { ReadCost::Point }
    }
}

/// Woodpecker, Milvus' WAL, names each WAL's directory after its ID and restarts IDs at 0 if it finds no keys. A
/// cluster that lost its disks would then overwrite the WAL that its restore needs, so start the IDs at the current
/// time.
fn seed_wal_id_from_clock(request: &mut api::TxnRequest) {
    if let Some(put) = woodpecker::first_log_id(request) {
        put.value = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis().to_string().into_bytes();
    }
}

impl EtcdKeyspace {
    /// `budget_bytes` is the node's [memory budget](roost_cluster::budget). One reply may use a third of it.
    pub fn new(raft: Arc<dyn RaftNode>, relay: Arc<Relay>, headers: HeaderBuilder, budget_bytes: usize) -> Self {
        let semaphore = |limit| Arc::new(Semaphore::new(limit));
        let scans = semaphore(ETCD_SCANS_MAX);
        let hashes = semaphore(ETCD_HASHES_MAX);
        EtcdKeyspace {
            raft,
            relay,
            headers,
            scans,
            hashes,
            large_reads: semaphore(1),
            reply_bytes_max: budget_bytes / 3,
        }
    }

    pub fn alarms(&self) -> Vec<roost_raft::system::Alarm> {
        self.raft.etcd_alarms()
    }

    pub fn headers(&self) -> &HeaderBuilder {
        &self.headers
    }

    pub async fn range(&self, call: &Call, request: api::RangeRequest) -> Result<api::RangeResponse, Status> {
        validate::range(&request)?;
        let barrier = !request.serializable;
        let cost = ReadCost::scan_if(!request.range_end.is_empty());
        let mut response = self.read_rows(call, barrier, cost, request, keyspace::range_bounded).await?;
        self.fill_header(&mut response.header);
        Ok(response)
    }

    pub async fn put(&self, call: &Call, request: api::PutRequest) -> Result<api::PutResponse, Status> {
        validate::put(&request)?;
        self.check_quarantine(&request.key)?;
        let mut response: api::PutResponse = self.write(call, PutKey { request: encode(&request)? }).await?;
        self.fill_header(&mut response.header);
        Ok(response)
    }

    pub async fn delete_range(
        &self,
        call: &Call,
        request: api::DeleteRangeRequest,
    ) -> Result<api::DeleteRangeResponse, Status> {
        validate::delete_range(&request)?;
        self.check_quarantine(&request.key)?;
        let mut response: api::DeleteRangeResponse =
            self.write(call, DeleteKeys { request: encode(&request)? }).await?;
        self.fill_header(&mut response.header);
        Ok(response)
    }

    /// Executes a transaction. A read-only transaction is served locally and never enters the Raft log.
    pub async fn txn(&self, call: &Call, mut request: api::TxnRequest) -> Result<api::TxnResponse, Status> {
        validate::txn(&request)?;
        self.check_txn_quarantine(&request)?;
        seed_wal_id_from_clock(&mut request);
        let mut response: api::TxnResponse = if keyspace::is_read_only(&request) {
            let barrier = !all_serializable(&request);
            let cost = ReadCost::scan_if(has_scan(&request));
            self.read_rows(call, barrier, cost, request, keyspace::read_txn_bounded).await?
        } else {
            self.write(call, RunTxn { request: encode(&request)? }).await?
        };
        self.fill_header(&mut response.header);
        Ok(response)
    }

    /// Compacts the history. A physical compaction is answered only after this node has deleted the rows.
    pub async fn compact(
        &self,
        call: &Call,
        request: api::CompactionRequest,
    ) -> Result<api::CompactionResponse, Status> {
        let Compacted { revision } = self.submit(call, CompactHistory { revision: request.revision }).await?;
        if request.physical {
            self.wait_swept(call).await?;
        }
        Ok(api::CompactionResponse { header: Some(self.headers.build(revision)) })
    }

    /// Waits until this node's sweeper has deleted the compacted rows.
    async fn wait_swept(&self, call: &Call) -> Result<(), Status> {
        let applied = self.raft.read_barrier(call.deadline).await.map_err(|err| error::status(err.into()))?;
        tokio::time::timeout_at(call.deadline.into(), self.raft.wait_compacted(applied))
            .await
            .map_err(|_| TIMEOUT.status())
    }

    /// Returns a header with this node's current revision, for responses that do not read the key space.
    pub fn header(&self) -> Result<api::ResponseHeader, Status> {
        let view = self.raft.view().map_err(|err| query_status(err.into()))?;
        let revisions = keyspace::revisions(view.as_ref()).map_err(|err| query_status(err.into()))?;
        Ok(self.headers.build(revisions.current))
    }

    /// Runs a query with a size limit, because the memory budget does not cover a reply while it is being built.
    async fn read_rows<R: Send + 'static, T: Send + 'static>(
        &self,
        call: &Call,
        barrier: bool,
        cost: ReadCost,
        request: R,
        query: fn(&dyn Read, &R, usize) -> Result<T, MvccError>,
    ) -> Result<T, Status> {
        let attempt = self.read(call, barrier, cost, move |read| match query(read, &request, NORMAL_REPLY_BYTES_MAX) {
            Err(MvccError::Rejected(KeyspaceError::TooManyKeys)) => Ok(Err(request)),
            reply => reply.map(Ok),
        });
        let limit = self.reply_bytes_max;
        match attempt.await? {
            Ok(reply) => Ok(reply),
            Err(request) => self.read(call, false, ReadCost::Large, move |read| query(read, &request, limit)).await,
        }
    }

    /// Runs `query` on a consistent view. With `barrier`, the read is linearizable. A read that may touch many keys
    /// runs on a blocking thread.
    pub async fn read<T, Q>(&self, call: &Call, barrier: bool, cost: ReadCost, query: Q) -> Result<T, Status>
    where
        T: Send + 'static,
        Q: FnOnce(&dyn Read) -> Result<T, MvccError> + Send + 'static,
    {
        if barrier {
            let result = self.raft.read_barrier(call.deadline).await;
            result.map_err(|err| error::status(err.into()))?;
        }
        let semaphore = match cost {
            ReadCost::Point => None,
            ReadCost::Scan => Some(&self.scans),
            ReadCost::Large => Some(&self.large_reads),
            ReadCost::History => Some(&self.hashes),
        };
        let Some(semaphore) = semaphore else {
            let view = self.raft.view().map_err(|err| query_status(err.into()))?;
            return query(view.as_ref()).map_err(query_status);
        };
        let permit = tokio::time::timeout_at(call.deadline.into(), semaphore.clone().acquire_owned()).await;
        // The semaphore is never closed.
        let Ok(Ok(permit)) = permit else { return Err(TIMEOUT.status()) };
        let raft = self.raft.clone();
        let task = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            query(raft.view()?.as_ref())
        });
        // The process is ending, or the read panicked, which was already reported.
        let read = task.await.map_err(|err| Status::internal(format!("etcdserver: {err}")))?;
        read.map_err(query_status)
    }

    /// Rejects WAL metadata writes during the quarantine that fences off old streaming nodes after a restore. A stale
    /// read is safe: a restored cluster starts in quarantine, so a lagging node only rejects writes for longer.
    fn check_quarantine(&self, key: &[u8]) -> Result<(), Status> {
        if !quarantine::may_block_write(key) {
            return Ok(());
        }
        let is_forbidden = self.raft.view().and_then(|view| quarantine::blocks_write(view.as_ref(), key));
        if is_forbidden.map_err(|err| query_status(err.into()))? { Err(QUARANTINE.status()) } else { Ok(()) }
    }

    fn check_txn_quarantine(&self, request: &api::TxnRequest) -> Result<(), Status> {
        request.success.iter().chain(&request.failure).try_for_each(|op| match &op.request {
            Some(Op::RequestPut(put)) => self.check_quarantine(&put.key),
            Some(Op::RequestDeleteRange(delete)) => self.check_quarantine(&delete.key),
            Some(Op::RequestTxn(nested)) => self.check_txn_quarantine(nested),
            Some(Op::RequestRange(_)) | None => Ok(()),
        })
    }

    async fn write<R: Message + Default>(
        &self,
        call: &Call,
        command: impl Apply<Reply = Refusable<Written>> + Into<Command> + Send,
    ) -> Result<R, Status> {
        // A duplicate whose response was not stored looks like a timeout to the caller.
        let response = self.submit(call, command).await?.response.ok_or_else(|| TIMEOUT.status())?;
        R::decode(response.as_slice()).map_err(|_| unexpected_reply())
    }

    /// Proposes `command` through Raft. A refusal becomes an error.
    pub(super) async fn submit<R: StoredReply>(
        &self,
        call: &Call,
        command: impl Apply<Reply = Refusable<R>> + Into<Command> + Send,
    ) -> Result<R, Status> {
        self.submit_raw(call, command).await?.map_err(keyspace_status)
    }

    /// Proposes `command` through Raft and returns the reply, even if it is a refusal.
    pub(super) async fn submit_raw<C>(&self, call: &Call, command: C) -> Result<C::Reply, Status>
    where
        C: Apply + Into<Command> + Send,
    {
        let reply = self.relay.submit(call, command.into()).await.map_err(error::status)?;
        C::Reply::from_stored(reply).map_err(|_| unexpected_reply())
    }

    /// Completes a header. The state machine sets the revision, and this node sets the rest.
    fn fill_header(&self, header: &mut Option<api::ResponseHeader>) {
        *header = Some(self.headers.build(header.as_ref().map_or(0, |header| header.revision)));
    }
}

/// Encodes a request for its command, unless etcd would refuse its size.
fn encode(request: &impl Message) -> Result<Vec<u8>, Status> {
    if request.encoded_len() + ETCD_REQUEST_ENVELOPE_BYTES > limits::ETCD_REQUEST_BYTES_MAX {
        return Err(REQUEST_TOO_LARGE.status());
    }
    Ok(request.encode_to_vec())
}

/// Returns the error for a reply that does not match its command.
fn unexpected_reply() -> Status {
    Status::internal("etcdserver: the state machine's reply does not match the request")
}

/// Returns whether all operations are serializable reads. A compare-only transaction must be linearizable.
fn all_serializable(request: &api::TxnRequest) -> bool {
    let mut ops = request.success.iter().chain(&request.failure).peekable();
    ops.peek().is_some() && ops.all(|op| matches!(&op.request, Some(Op::RequestRange(range)) if range.serializable))
}

/// Returns whether the transaction may read more than a bounded number of keys.
fn has_scan(request: &api::TxnRequest) -> bool {
    let is_scan = |op: &api::RequestOp| match &op.request {
        Some(Op::RequestRange(range)) => !range.range_end.is_empty(),
        Some(Op::RequestTxn(nested)) => has_scan(nested),
        _ => false,
    };
    request.compare.iter().any(|compare| !compare.range_end.is_empty())
        || request.success.iter().chain(&request.failure).any(is_scan)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use futures::future::join_all;
    use roost_cluster::testing::call;

    use super::*;
    use crate::testing;

    #[tokio::test(flavor = "multi_thread")]
    async fn hashes_and_scans_do_not_delay_each_other() {
        let (keyspace, _) = testing::keyspace();
        let all = api::RangeRequest { key: b"a".into(), range_end: b"b".into(), ..Default::default() };
        for (slow, quick) in [(ReadCost::History, ReadCost::Scan), (ReadCost::Scan, ReadCost::History)] {
            let (stop_tx, stop_rx) = mpsc::channel::<()>();
            let stop_rx = Arc::new(parking_lot::Mutex::new(stop_rx));
            let (started, mut started_rx) = tokio::sync::mpsc::unbounded_channel();
            let busy: Vec<_> = (0..ETCD_SCANS_MAX + 1)
                .map(|_| {
                    let keyspace = keyspace.clone();
                    let stop_rx = stop_rx.clone();
                    let started = started.clone();
                    let wait = move |_: &dyn Read| {
                        let _ = started.send(());
                        let _ = stop_rx.lock().recv();
                        Ok(())
                    };
                    tokio::spawn(async move { keyspace.read(&call(), false, slow, wait).await })
                })
                .collect();
            let at_once = if slow == ReadCost::History { ETCD_HASHES_MAX } else { ETCD_SCANS_MAX };
            for _ in 0..at_once {
                started_rx.recv().await.unwrap();
            }
            let timeout = Duration::from_secs(10);
            let call = call();
            let other = keyspace.read(&call, false, quick, |read| keyspace::hash(read, 0));
            tokio::time::timeout(timeout, other).await.expect("it does not wait for the others").unwrap();
            if slow == ReadCost::History {
                tokio::time::timeout(timeout, keyspace.range(&call, all.clone())).await.unwrap().unwrap();
            }
            assert!(started_rx.try_recv().is_err(), "{slow:?}: no more than {at_once} at once");
            drop(stop_tx);
            assert!(join_all(busy).await.into_iter().all(|result| result.unwrap().is_ok()));
        }
    }
}
