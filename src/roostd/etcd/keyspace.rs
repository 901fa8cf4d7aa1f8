//! Executes requests of the key space, from validation to the complete answer. The KV service uses it, and so do Lock
//! and Election, which are built from its operations.

use std::sync::Arc;
use std::time::UNIX_EPOCH;

use prost::Message;
use roost_core::cluster::call::Call;
use roost_core::cluster::relay::Relay;
use roost_core::cluster::replica::Replica;
use roost_core::pb::etcd::api;
use roost_core::pb::etcd::api::request_op::Request as Op;
use roost_core::state::keyspace::{self, KeyspaceCommand, KeyspaceReply, QueryError};
use roost_core::state::{Command, Reply, quarantine, woodpecker};
use roost_raft::kv::Read;
use tokio::sync::Semaphore;
use tonic::Status;

use super::error::{self, QUARANTINE, REQUEST_TOO_LARGE, TIMEOUT, refused, unread};
use super::{Headers, validate};
use crate::limits;

/// Bytes that etcd counts in addition to the request, for its own log entry around it.
const ETCD_REQUEST_ENVELOPE_BYTES: usize = 18;
/// Maximum number of concurrent reads of ranges with many keys. Each read uses a blocking thread and up to
/// [`USUAL_REPLY_BYTES_MAX`]. Further reads wait.
const ETCD_SCANS_MAX: usize = 4;
/// A read with a larger reply begins again, when no other such read runs.
const USUAL_REPLY_BYTES_MAX: usize = 8 << 20;
/// Maximum number of concurrent hashes over the whole history. A second one would only be slower.
const ETCD_HASHES_MAX: usize = 1;

/// The key space as one node serves it. Cheap to clone.
#[derive(Clone)]
pub struct Keyspace {
    replica: Arc<dyn Replica>,
    relay: Arc<Relay>,
    headers: Headers,
    scans: Arc<Semaphore>,
    hashes: Arc<Semaphore>,
    large_reads: Arc<Semaphore>,
    reply_bytes_max: usize,
}

/// How much a read touches. This decides where the read runs, and how many others may run at the same time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// A bounded number of rows, read on the calling thread.
    Few,
    /// Any number of keys, read on a thread that may block, with few such reads at once.
    Many,
    /// Keys whose reply takes much of the memory, so that one such read runs at a time.
    Large,
    /// All revisions of all keys, which takes seconds. These reads have their own queue, so that they do not delay
    /// ranges.
    History,
}

impl Reach {
    fn of_many(many: bool) -> Self {
        if many { Reach::Many } else { Reach::Few }
    }
}

/// Woodpecker names a log's folder by its id, and counts from 0 whenever it has no keys. A cluster that has lost its
/// disks would so overwrite the WAL that its restore needs.
fn begin_log_ids_at_the_time(request: &mut api::TxnRequest) {
    if let Some(put) = woodpecker::first_log_id(request) {
        put.value = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis().to_string().into_bytes();
    }
}

impl Keyspace {
    /// `budget_bytes` is the size of the [budget](crate::budget), which a reply must fit.
    pub fn new(replica: Arc<dyn Replica>, relay: Arc<Relay>, headers: Headers, budget_bytes: usize) -> Self {
        let turns = |most| Arc::new(Semaphore::new(most));
        let (scans, hashes) = (turns(ETCD_SCANS_MAX), turns(ETCD_HASHES_MAX));
        Keyspace { replica, relay, headers, scans, hashes, large_reads: turns(1), reply_bytes_max: budget_bytes / 3 }
    }

    pub fn alarms(&self) -> Vec<roost_raft::system::Alarm> {
        self.replica.etcd_alarms()
    }

    pub fn headers(&self) -> &Headers {
        &self.headers
    }

    pub async fn range(&self, call: &Call, request: api::RangeRequest) -> Result<api::RangeResponse, Status> {
        validate::range(&request)?;
        let (barrier, reach) = (!request.serializable, Reach::of_many(!request.range_end.is_empty()));
        let mut response = self.read_rows(call, barrier, reach, request, keyspace::range_up_to).await?;
        self.complete(&mut response.header);
        Ok(response)
    }

    pub async fn put(&self, call: &Call, request: api::PutRequest) -> Result<api::PutResponse, Status> {
        validate::put(&request)?;
        self.check_quarantine(&request.key)?;
        let mut response: api::PutResponse = self.write(call, KeyspaceCommand::Put, &request).await?;
        self.complete(&mut response.header);
        Ok(response)
    }

    pub async fn delete_range(
        &self,
        call: &Call,
        request: api::DeleteRangeRequest,
    ) -> Result<api::DeleteRangeResponse, Status> {
        validate::delete_range(&request)?;
        self.check_quarantine(&request.key)?;
        let mut response: api::DeleteRangeResponse = self.write(call, KeyspaceCommand::DeleteRange, &request).await?;
        self.complete(&mut response.header);
        Ok(response)
    }

    /// Executes a transaction. One that cannot change anything is read here and never reaches the log.
    pub async fn txn(&self, call: &Call, mut request: api::TxnRequest) -> Result<api::TxnResponse, Status> {
        validate::txn(&request)?;
        self.check_quarantine_in(&request)?;
        begin_log_ids_at_the_time(&mut request);
        let mut response: api::TxnResponse = match keyspace::reads_only(&request) {
            true => {
                let (barrier, reach) = (!all_serializable(&request), Reach::of_many(reads_many(&request)));
                self.read_rows(call, barrier, reach, request, keyspace::read_txn_up_to).await?
            }
            false => self.write(call, KeyspaceCommand::Txn, &request).await?,
        };
        self.complete(&mut response.header);
        Ok(response)
    }

    /// Compacts the history. A physical compaction is answered only after this node has deleted the rows.
    pub async fn compact(
        &self,
        call: &Call,
        request: api::CompactionRequest,
    ) -> Result<api::CompactionResponse, Status> {
        let command = KeyspaceCommand::Compact { revision: request.revision };
        let KeyspaceReply::Compacted { revision } = self.submit(call, command).await? else {
            return Err(unexpected_reply());
        };
        if request.physical {
            self.delete_compacted(call).await?;
        }
        Ok(api::CompactionResponse { header: Some(self.headers.stamp(revision)) })
    }

    /// The apply version decides whether the log or this node's sweeper deletes the rows. The other has nothing to do.
    async fn delete_compacted(&self, call: &Call) -> Result<(), Status> {
        while let KeyspaceReply::HistoryReclaimed { more: true } =
            self.submit(call, KeyspaceCommand::ReclaimHistory).await?
        {}
        let applied = self.replica.read_barrier(call.deadline).await.map_err(|failed| error::status(failed.into()))?;
        tokio::time::timeout_at(call.deadline.into(), self.replica.swept(applied)).await.map_err(|_| TIMEOUT.status())
    }

    /// Returns the header of an answer that is not read from the key space, with the current revision of this node.
    pub fn header(&self) -> Result<api::ResponseHeader, Status> {
        let view = self.replica.view().map_err(|failed| unread(failed.into()))?;
        let revisions = keyspace::revisions(view.as_ref()).map_err(|failed| unread(failed.into()))?;
        Ok(self.headers.stamp(revisions.current))
    }

    /// Reads a reply whose size is not known before, and so is in no budget while it grows.
    async fn read_rows<R: Send + 'static, T: Send + 'static>(
        &self,
        call: &Call,
        barrier: bool,
        reach: Reach,
        request: R,
        query: fn(&dyn Read, &R, usize) -> Result<T, QueryError>,
    ) -> Result<T, Status> {
        let usual = self.read(call, barrier, reach, move |read| match query(read, &request, USUAL_REPLY_BYTES_MAX) {
            Err(QueryError::Refused(keyspace::KeyspaceError::TooManyKeys)) => Ok(Err(request)),
            reply => reply.map(Ok),
        });
        let most = self.reply_bytes_max;
        match usual.await? {
            Ok(reply) => Ok(reply),
            Err(request) => self.read(call, false, Reach::Large, move |read| query(read, &request, most)).await,
        }
    }

    /// Reads one view. If `barrier` is set, the view shows everything that was acknowledged before. A read that may
    /// touch many keys does not run on the threads that serve calls.
    pub async fn read<T, Q>(&self, call: &Call, barrier: bool, reach: Reach, query: Q) -> Result<T, Status>
    where
        T: Send + 'static,
        Q: FnOnce(&dyn Read) -> Result<T, QueryError> + Send + 'static,
    {
        if barrier {
            let done = self.replica.read_barrier(call.deadline).await;
            done.map_err(|failed| error::status(failed.into()))?;
        }
        let turns = match reach {
            Reach::Few => None,
            Reach::Many => Some(&self.scans),
            Reach::Large => Some(&self.large_reads),
            Reach::History => Some(&self.hashes),
        };
        let Some(turns) = turns else {
            let view = self.replica.view().map_err(|failed| unread(failed.into()))?;
            return query(view.as_ref()).map_err(unread);
        };
        let turn = tokio::time::timeout_at(call.deadline.into(), turns.clone().acquire_owned()).await;
        // The semaphore is never closed.
        let Ok(Ok(turn)) = turn else { return Err(TIMEOUT.status()) };
        let replica = self.replica.clone();
        let reading = tokio::task::spawn_blocking(move || {
            let _turn = turn;
            query(replica.view()?.as_ref())
        });
        // The process is ending, or the read panicked, which was already reported.
        let read = reading.await.map_err(|cut_off| Status::internal(format!("etcdserver: {cut_off}")))?;
        read.map_err(unread)
    }

    /// Rejects a change of the logs' keys while a restored cluster is in quarantine. A node that lags only rejects for
    /// longer, because the quarantine of a restore is in the first state of the cluster.
    fn check_quarantine(&self, key: &[u8]) -> Result<(), Status> {
        if !quarantine::may_cover(key) {
            return Ok(());
        }
        let forbids = self.replica.view().and_then(|view| quarantine::forbids(view.as_ref(), key));
        if forbids.map_err(|failed| unread(failed.into()))? { Err(QUARANTINE.status()) } else { Ok(()) }
    }

    /// Does the same for each key that the transaction may change.
    fn check_quarantine_in(&self, request: &api::TxnRequest) -> Result<(), Status> {
        request.success.iter().chain(&request.failure).try_for_each(|op| match &op.request {
            Some(Op::RequestPut(put)) => self.check_quarantine(&put.key),
            Some(Op::RequestDeleteRange(delete)) => self.check_quarantine(&delete.key),
            Some(Op::RequestTxn(nested)) => self.check_quarantine_in(nested),
            Some(Op::RequestRange(_)) | None => Ok(()),
        })
    }

    async fn write<M, R>(&self, call: &Call, command: fn(Vec<u8>) -> KeyspaceCommand, request: &M) -> Result<R, Status>
    where
        M: Message,
        R: Message + Default,
    {
        if request.encoded_len() + ETCD_REQUEST_ENVELOPE_BYTES > limits::ETCD_REQUEST_BYTES_MAX {
            return Err(REQUEST_TOO_LARGE.status());
        }
        match self.submit(call, command(request.encode_to_vec())).await? {
            KeyspaceReply::Done(reply) => R::decode(reply.as_slice()).map_err(|_| unexpected_reply()),
            // The command was executed, but its answer is lost. To the caller, that is the same as an answer that came
            // too late.
            KeyspaceReply::DoneBefore => Err(TIMEOUT.status()),
            _ => Err(unexpected_reply()),
        }
    }

    /// Submits `command` to the log. A rejection becomes an error.
    pub(super) async fn submit(&self, call: &Call, command: KeyspaceCommand) -> Result<KeyspaceReply, Status> {
        match self.decide(call, command).await? {
            KeyspaceReply::Refused(why) => Err(refused(why)),
            reply => Ok(reply),
        }
    }

    /// Submits `command` to the log and returns the reply, even if it is a rejection.
    pub(super) async fn decide(&self, call: &Call, command: KeyspaceCommand) -> Result<KeyspaceReply, Status> {
        match self.relay.submit(call, Command::Keyspace(command)).await.map_err(error::status)? {
            Reply::Keyspace(reply) => Ok(reply),
            _ => Err(unexpected_reply()),
        }
    }

    /// Completes a header. The state machine sets the revision, and this node sets the rest.
    fn complete(&self, header: &mut Option<api::ResponseHeader>) {
        *header = Some(self.headers.stamp(header.as_ref().map_or(0, |known| known.revision)));
    }
}

/// Returns the error for a reply that does not match its command.
pub(super) fn unexpected_reply() -> Status {
    Status::internal("etcdserver: the log gave an answer that does not fit the request")
}

/// Returns whether no operation needs the newest state. A transaction without operations only compares, which needs it.
fn all_serializable(request: &api::TxnRequest) -> bool {
    let mut ops = request.success.iter().chain(&request.failure).peekable();
    ops.peek().is_some() && ops.all(|op| matches!(&op.request, Some(Op::RequestRange(range)) if range.serializable))
}

/// Returns whether the transaction may read more than a bounded number of keys.
fn reads_many(request: &api::TxnRequest) -> bool {
    let many = |op: &api::RequestOp| match &op.request {
        Some(Op::RequestRange(range)) => !range.range_end.is_empty(),
        Some(Op::RequestTxn(nested)) => reads_many(nested),
        _ => false,
    };
    request.compare.iter().any(|compare| !compare.range_end.is_empty())
        || request.success.iter().chain(&request.failure).any(many)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use futures::future::join_all;
    use roost_core::testing::call;

    use super::*;
    use crate::etcd::testing;

    #[tokio::test(flavor = "multi_thread")]
    async fn hashes_and_scans_do_not_delay_each_other() {
        let (keyspace, _) = testing::keyspace();
        let all = api::RangeRequest { key: b"a".into(), range_end: b"b".into(), ..Default::default() };
        for (slow, quick) in [(Reach::History, Reach::Many), (Reach::Many, Reach::History)] {
            let (ends, end) = mpsc::channel::<()>();
            let end = Arc::new(parking_lot::Mutex::new(end));
            let (began, mut begun) = tokio::sync::mpsc::unbounded_channel();
            let busy: Vec<_> = (0..ETCD_SCANS_MAX + 1)
                .map(|_| {
                    let (keyspace, end, began) = (keyspace.clone(), end.clone(), began.clone());
                    let wait = move |_: &dyn Read| {
                        let _ = began.send(());
                        let _ = end.lock().recv();
                        Ok(())
                    };
                    tokio::spawn(async move { keyspace.read(&call(), false, slow, wait).await })
                })
                .collect();
            let at_once = if slow == Reach::History { ETCD_HASHES_MAX } else { ETCD_SCANS_MAX };
            for _ in 0..at_once {
                begun.recv().await.unwrap();
            }
            let within = Duration::from_secs(10);
            let call = call();
            let other = keyspace.read(&call, false, quick, |read| keyspace::hash(read, 0));
            tokio::time::timeout(within, other).await.expect("it does not wait for the others").unwrap();
            if slow == Reach::History {
                tokio::time::timeout(within, keyspace.range(&call, all.clone())).await.unwrap().unwrap();
            }
            assert!(begun.try_recv().is_err(), "{slow:?}: no more than {at_once} at once");
            drop(ends);
            assert!(join_all(busy).await.into_iter().all(|done| done.unwrap().is_ok()));
        }
    }
}
