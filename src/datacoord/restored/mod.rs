//! Milvus' logs after a restore. They have gone on since the backup, and streaming nodes replay them.
//!
//! - `woodpecker`: its keys and files; `closed`: drops in the replayed part;
//! - this file: the leader task that ends the quarantine (`roost_core::state::quarantine`).

mod closed;
mod woodpecker;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use prost::Message;
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::leader::Leader;
use roost_core::cluster::leader::cleanup::Cleanup;
use roost_core::config::{ObjectStorage, StorageKind};
use roost_core::error::Rejection;
use roost_core::objects::Store;
use roost_core::pb::etcd::api::request_op::Request;
use roost_core::pb::etcd::api::{PutRequest, RequestOp, TxnRequest};
use roost_core::state::keyspace::{KeyspaceCommand, KeyspaceReply};
use roost_core::state::{Command, LOGICAL_BITS, Reply, quarantine};

use self::woodpecker::Log;
use crate::DataCoord;
use crate::gc::Markers;

/// etcd's limit on the operations of a transaction is 128.
const PUTS_AT_ONCE: usize = 100;

/// The numbers of the segments that have files, by log.
type Segments = BTreeMap<i64, BTreeSet<i64>>;

/// Waits until the old cluster's streaming nodes have ended, and prepares Milvus' logs for new ones.
pub(crate) struct QuarantineTask {
    storage: Arc<ObjectStorage>,
    /// The term that has waited long enough. A new leader does not know for how long its predecessor has waited.
    waited_in: Mutex<Option<u64>>,
    /// Why the last attempt to prepare the logs has failed.
    failure: Mutex<Option<String>>,
}

impl QuarantineTask {
    pub(crate) fn new(storage: Arc<ObjectStorage>) -> Arc<Self> {
        Arc::new(QuarantineTask { storage, waited_in: Mutex::default(), failure: Mutex::default() })
    }

    async fn prepare_logs(&self, leader: &Leader) -> Result<(), CallError> {
        let logs = woodpecker::logs(leader.view()?.as_ref())?;
        let (store, stored) = match self.stored_segments(&logs).await {
            Ok(found) => found.unzip(),
            Err(why) if self.storage.is_configured() => {
                return Err(unavailable(format!("Woodpecker's files cannot be listed: {why}")));
            }
            // Milvus' nodes may use a store that Roost was never told of.
            Err(_) => (None, None),
        };
        let stored = stored.unwrap_or_default();
        // An original that still runs appends to the same logs.
        if let Some(store) = store.filter(|_| stored.values().any(|segments| !segments.is_empty())) {
            Markers::new(&store, leader.replica().as_ref(), &self.storage)?.check_alone().await.map_err(unavailable)?;
        }
        let now_ms = leader.view()?.clock_ms()?;
        // A restore holds garbage collection since the time of its backup.
        let backup_ms = leader.view()?.garbage().status()?.held_at_ms;
        let age_ms = if backup_ms > 0 { now_ms.saturating_sub(backup_ms) } else { 0 };
        for log in &logs {
            self.put_all(leader, log.reconcile(stored.get(&log.id).unwrap_or(&BTreeSet::new()), age_ms)).await?;
        }
        let skip = woodpecker::skip_log_ids(leader.view()?.as_ref(), now_ms)?;
        self.put_all(leader, skip).await?;
        self.put_all(leader, vec![quarantine::record_end(leader.now_ms() << LOGICAL_BITS)]).await
    }

    /// Returns the store and the logs' segments in it, or `None` if Woodpecker's files cannot be there.
    async fn stored_segments(&self, logs: &[Log]) -> Result<Option<(Store, Segments)>, String> {
        // Beside a local store, they are in a folder that only streaming nodes know.
        if logs.is_empty() || self.storage.kind == StorageKind::Local {
            return Ok(None);
        }
        let store = Store::connect(&self.storage).await?;
        let mut stored = Segments::new();
        for log in logs {
            stored.insert(log.id, log.stored_segments(&store).await?);
        }
        Ok(Some((store, stored)))
    }

    async fn put_all(&self, leader: &Leader, puts: Vec<PutRequest>) -> Result<(), CallError> {
        for some in puts.chunks(PUTS_AT_ONCE) {
            let success = some.iter().map(|put| RequestOp { request: Some(Request::RequestPut(put.clone())) });
            let txn = TxnRequest { success: success.collect(), ..TxnRequest::default() };
            self.propose(leader, Command::Keyspace(KeyspaceCommand::Txn(txn.encode_to_vec()))).await?;
        }
        Ok(())
    }

    async fn propose(&self, leader: &Leader, command: Command) -> Result<(), CallError> {
        match leader.propose(command).await? {
            Reply::Keyspace(KeyspaceReply::Done(_)) => Ok(()),
            other => Err(Rejection::Internal { detail: format!("keys were not written: {other:?}") }.into()),
        }
    }
}

fn unavailable(detail: String) -> CallError {
    Rejection::Unavailable { detail }.into()
}

#[tonic::async_trait]
impl Cleanup for QuarantineTask {
    fn name(&self) -> &'static str {
        "quarantine"
    }

    async fn clean(&self, leader: &Leader) -> Result<(), CallError> {
        let length = quarantine::length(leader.view()?.as_ref())?;
        // A quarantine never begins later.
        let Some(length) = length else { return std::future::pending().await };
        if *self.waited_in.lock() != Some(leader.term()) {
            let seconds = length.as_secs();
            tracing::info!(seconds, "restored cluster: waiting until the old streaming nodes have ended");
            tokio::time::sleep(length).await;
            *self.waited_in.lock() = Some(leader.term());
        }
        let prepared = self.prepare_logs(leader).await;
        *self.failure.lock() = prepared.as_ref().err().map(ToString::to_string);
        prepared?;
        self.propose(leader, quarantine::end()).await?;
        tracing::info!("restored cluster: streaming nodes may take channels");
        Ok(())
    }
}

/// What a restore has left to wait for or to do.
#[derive(Clone, Debug, thiserror::Error)]
pub enum RestoreFinding {
    #[error("the restored cluster assigns no channel yet: {0}")]
    Quarantine(String),
    /// The names of the collections.
    #[error(
        "collections that were dropped after the backup, or partitions of them, take no writes: {0}; \
         flush each, then run `roostctl collection drop NAME` and `roostctl collection undrop NAME`; \
         if the flush fails, copy its rows into a new collection instead, because an undrop keeps only flushed writes"
    )]
    ClosedChannels(String),
}

impl DataCoord {
    /// Must run on the leader.
    pub fn restore_problem(&self) -> Result<Option<RestoreFinding>, CallError> {
        let view = self.metastore.local_view()?;
        let Some(length) = quarantine::length(view.as_ref())? else {
            return Ok(closed::collections(view.as_ref())?.map(RestoreFinding::ClosedChannels));
        };
        let why = self.quarantine.failure.lock().clone().unwrap_or_else(|| {
            format!("it waits {} s, until the streaming nodes of the old cluster have ended", length.as_secs())
        });
        Ok(Some(RestoreFinding::Quarantine(why)))
    }
}
