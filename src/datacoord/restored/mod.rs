//! Milvus' WALs when they may be newer than the state: after a restore, a recovery, an import or an undone export.
//!
//! - `woodpecker`: its keys and files; `closed`: drops in the replayed part;
//! - this file: the leader task that ends the quarantine (`roost_core::state::quarantine`). It skips no part of a WAL
//!   unless an operator accepts that loss.

mod closed;
mod woodpecker;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prost::Message;
use roost_core::client::data::{SkipWalRequest, SkipWalResponse};
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::leader::Leader;
use roost_core::cluster::leader::cleanup::Cleanup;
use roost_core::config::{ObjectStorage, StorageKind};
use roost_core::error::Rejection;
use roost_core::objects::Store;
use roost_core::pb::etcd::api::request_op::Request;
use roost_core::pb::etcd::api::{PutRequest, RequestOp, TxnRequest};
use roost_core::rpc::handler::CallContext;
use roost_core::state::keyspace::{KeyspaceCommand, KeyspaceReply};
use roost_core::state::undrop::UndropView;
use roost_core::state::{Command, LOGICAL_BITS, Reply, quarantine};

use self::woodpecker::{Log, StoredSegments, WalLoss};
use crate::DataCoord;
use crate::gc::Markers;

/// etcd's limit on the operations of a transaction is 128.
const PUTS_AT_ONCE: usize = 100;
/// The pause between two listings while the operator brings the files back, or decides.
const LOSS_PAUSE: Duration = Duration::from_secs(2);

/// Waits until the old cluster's streaming nodes have ended, and prepares Milvus' WALs for new ones.
pub(crate) struct QuarantineTask {
    storage: Arc<ObjectStorage>,
    /// The term that has waited long enough. A new leader does not know for how long its predecessor has waited.
    waited_in: Mutex<Option<u64>>,
    /// Why the last attempt has not ended the quarantine.
    obstacle: Mutex<Option<RestoreFinding>>,
    /// The task and an operator's call take turns.
    attempt: tokio::sync::Mutex<()>,
}

impl QuarantineTask {
    pub(crate) fn new(storage: Arc<ObjectStorage>) -> Arc<Self> {
        let (waited_in, obstacle, attempt) = Default::default();
        Arc::new(QuarantineTask { storage, waited_in, obstacle, attempt })
    }

    /// Ends the quarantine, unless that causes another loss than the accepted one. Returns the loss, or an empty text.
    async fn try_to_end(&self, leader: &Leader, accepted: &str) -> Result<String, CallError> {
        let _turn = self.attempt.lock().await;
        if quarantine::length(leader.view()?.as_ref())?.is_none() {
            return Ok(String::new());
        }
        if *self.waited_in.lock() != Some(leader.term()) {
            return Err(Rejection::invalid("the cluster still waits for the old streaming nodes to end").into());
        }
        let planned = self.plan(leader).await;
        *self.obstacle.lock() = match &planned {
            Ok((_, loss)) => (!loss.is_empty()).then(|| RestoreFinding::WalLoss(loss.clone())),
            Err(error) => Some(RestoreFinding::Quarantine(error.to_string())),
        };
        let (puts, loss) = planned?;
        if !loss.is_empty() {
            if loss != accepted {
                return Ok(loss);
            }
            tracing::warn!(loss, "an operator has accepted that a part of the WAL is skipped");
        }
        self.put_all(leader, puts).await?;
        self.propose(leader, quarantine::end()).await?;
        *self.obstacle.lock() = None;
        tracing::info!("the keys agree with the WAL: streaming nodes may take channels");
        Ok(loss)
    }

    /// Returns the writes that make the keys agree with the files, and the description of what they give up.
    async fn plan(&self, leader: &Leader) -> Result<(Vec<PutRequest>, String), CallError> {
        // A node would give up the vchannels that it replays and that no collection has.
        if UndropView::new(leader.view()?.as_ref()).is_any_returning()? {
            return Err(unavailable("an undrop is still running".to_owned()));
        }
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
        let mut puts = Vec::new();
        if !quarantine::is_restoring(leader.view()?.as_ref())? {
            // Imported keys are current, unless the files show otherwise.
            if !logs.iter().any(|log| log.has_gone_on(&stored)) {
                return Ok((puts, String::new()));
            }
            puts.push(quarantine::record_restore());
        }
        // An original that still runs appends to the same logs.
        if let Some(store) = store.filter(|_| stored.values().any(|segments| !segments.is_empty())) {
            Markers::new(&store, leader.replica().as_ref(), &self.storage)?.check_alone().await.map_err(unavailable)?;
        }
        let now_ms = leader.view()?.clock_ms()?;
        // A restore holds garbage collection since the time of its backup.
        let backup_ms = leader.view()?.garbage().status()?.held_at_ms;
        let age_ms = if backup_ms > 0 { now_ms.saturating_sub(backup_ms) } else { 0 };
        let mut losses: BTreeMap<WalLoss, Vec<&str>> = BTreeMap::new();
        for log in &logs {
            let (own, loss) = log.reconcile(&stored, age_ms);
            puts.extend(own);
            if let Some(loss) = loss {
                losses.entry(loss).or_default().push(log.name());
            }
        }
        puts.extend(woodpecker::skip_log_ids(leader.view()?.as_ref(), now_ms)?);
        puts.push(quarantine::record_end(leader.now_ms() << LOGICAL_BITS));
        let describe = |(loss, names): (&WalLoss, &Vec<&str>)| {
            format!("{loss} ({} of {} WALs, such as {})", names.len(), logs.len(), names.first().unwrap_or(&""))
        };
        Ok((puts, losses.iter().map(describe).collect::<Vec<_>>().join("; ")))
    }

    /// Returns the store and the segments in it, or `None` if Woodpecker has no log.
    async fn stored_segments(&self, logs: &[Log]) -> Result<Option<(Store, StoredSegments)>, String> {
        if logs.is_empty() {
            return Ok(None);
        }
        let store = Store::connect(&self.storage).await?;
        let stored = match self.storage.kind == StorageKind::Local {
            true => woodpecker::segments_on_disk(&store).await?,
            false => woodpecker::segments_in_bucket(&store, logs).await?,
        };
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
        let Some(length) = length else { return Ok(()) };
        if *self.waited_in.lock() != Some(leader.term()) {
            let seconds = length.as_secs();
            tracing::info!(seconds, "waiting until the old streaming nodes have ended");
            tokio::time::sleep(length).await;
            *self.waited_in.lock() = Some(leader.term());
        }
        if !self.try_to_end(leader, "").await?.is_empty() {
            tokio::time::sleep(LOSS_PAUSE).await;
        }
        Ok(())
    }
}

/// What a restore has left to wait for or to do.
#[derive(Clone, Debug, thiserror::Error)]
pub enum RestoreFinding {
    #[error("the restored cluster assigns no channel yet: {0}")]
    Quarantine(String),
    /// Why a part of the WAL cannot be replayed.
    #[error(
        "the restored cluster assigns no channel, because it would lose writes that the backup lacks: {0}; \
         `roostctl backup skip-wal` accepts that"
    )]
    WalLoss(String),
    /// The names of the collections.
    #[error(
        "collections that were dropped after the backup, or partitions of them, take no writes: {0}; \
         flush each, then run `roostctl collection drop NAME` and `roostctl collection undrop NAME`; \
         if the flush fails, copy its rows into a new collection at once instead: an undrop keeps only flushed writes, \
         and queries lose the others at its next load"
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
        let waits = format!("it waits {} s, until the streaming nodes of the old cluster have ended", length.as_secs());
        Ok(self.quarantine.obstacle.lock().clone().or(Some(RestoreFinding::Quarantine(waits))))
    }

    /// Must run on the leader.
    pub(crate) async fn skip_wal(&self, asked: &CallContext<SkipWalRequest>) -> Result<SkipWalResponse, CallError> {
        self.metastore.barrier(&asked.call).await?;
        let leader = Leader::current(self.metastore.proposer())?;
        Ok(SkipWalResponse { loss: self.quarantine.try_to_end(&leader, &asked.message.accepted_loss).await? })
    }
}
