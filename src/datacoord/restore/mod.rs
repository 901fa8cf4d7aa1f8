//! Reconciles the metadata with Milvus' WALs, which may be ahead of it after a restore, a recovery or a migration (an
//! import or an undone export). Until then the cluster is in quarantine: it assigns no pchannel to streaming nodes.
//!
//! - `woodpecker`: reconciles Woodpecker's metadata with its files; `old_cluster`: continues its timestamps;
//! - `broker`: the retention of Kafka and Pulsar;
//! - `replayed_drops`: drops made after the backup; `reopen`: undoes them in the WALs;
//! - this file: the leader task that ends the quarantine (`state/streaming/quarantine.rs`). It never skips part of a
//!   WAL unless an operator accepts the loss.

mod broker;
mod old_cluster;
mod reopen;
mod replayed_drops;
mod woodpecker;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prost::Message;
use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_cluster::client::data::{SkipWalRequest, SkipWalResponse, TakeOverWalResponse};
use roost_cluster::leader::Leader;
use roost_cluster::leader::cleanup::CleanupTask;
use roost_cluster::leader::tso::TsoAllocator;
use roost_cluster::rpc::handler::CallContext;
use roost_config::{ObjectStoreConfig, StorageKind};
use roost_platform::objects::StorageClient;
use roost_raft::injected_bug;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::etcd::api::request_op::Request;
use roost_state_machine::pb::etcd::api::{PutRequest, RequestOp, TxnRequest};
use roost_state_machine::state::LOGICAL_BITS;
use roost_state_machine::state::engine::limits::MAX_PCHANNEL_BATCH;
use roost_state_machine::state::keyspace::{KeyspaceError, RunTxn};
use roost_state_machine::state::streaming::pchannel::MarkUnavailable;
use roost_state_machine::state::streaming::quarantine;
use roost_state_machine::state::undrop::UndropView;

use self::old_cluster::skip_timestamps;
pub use self::reopen::ClosedCollection;
pub(crate) use self::reopen::ReopenTask;
use self::woodpecker::{StoredSegments, Wal, WalLoss};
use crate::DataCoord;
use crate::gc::{ForeignMarkers, MarkerHeartbeat, MarkerWatch, Markers, has_store};

/// etcd's limit on the operations of a transaction is 128.
const PUTS_PER_TXN: usize = 100;
/// Delay between two file listings while the operator restores the missing files or decides to accept the loss.
const LOSS_RETRY_DELAY: Duration = Duration::from_secs(2);

/// Waits until the old cluster's streaming nodes have exited, then prepares Milvus' WALs for the new nodes.
pub(crate) struct QuarantineTask {
    storage: Arc<ObjectStoreConfig>,
    oracle: Arc<TsoAllocator>,
    /// Shared with the release of garbage collection, which need not wait a second time.
    pub(crate) watch: Mutex<MarkerWatch>,
    /// The Raft term in which an operator has stated that no other cluster uses the WALs.
    taken_over_term: Mutex<Option<u64>>,
    /// The Raft term in which the wait completed. A new leader cannot know how long its predecessor waited.
    waited_term: Mutex<Option<u64>>,
    /// Why the last attempt has not ended the quarantine.
    blocker: Mutex<Option<RestoreFinding>>,
    /// Serializes attempts by the leader task and by operators.
    attempt_lock: tokio::sync::Mutex<()>,
}

impl QuarantineTask {
    pub(crate) fn new(storage: Arc<ObjectStoreConfig>, oracle: Arc<TsoAllocator>) -> Arc<Self> {
        Arc::new(QuarantineTask {
            storage,
            oracle,
            watch: Mutex::default(),
            taken_over_term: Mutex::default(),
            waited_term: Mutex::default(),
            blocker: Mutex::default(),
            attempt_lock: tokio::sync::Mutex::default(),
        })
    }

    /// Ends the quarantine unless that loses writes. Returns a description of the loss (empty if none), which an
    /// operator accepts by passing it back as `accepted_loss`.
    async fn try_end(&self, leader: &Leader, accepted_loss: &str) -> Result<String, CallError> {
        let _guard = self.attempt_lock.lock().await;
        if quarantine::duration(leader.view()?.as_ref())?.is_none() {
            return Ok(String::new());
        }
        if *self.waited_term.lock() != Some(leader.term()) {
            return Err(Rejection::invalid("the cluster still waits for the old streaming nodes to end").into());
        }
        let plan = self.plan(leader).await;
        *self.blocker.lock() = match &plan {
            Ok(Some((_, loss))) => (!loss.is_empty()).then(|| RestoreFinding::WalLoss(loss.clone())),
            Ok(None) => Some(RestoreFinding::NoMarker),
            Err(error) => Some(RestoreFinding::Quarantine(error.to_string())),
        };
        let (puts, loss) = plan?.ok_or_else(|| unavailable(RestoreFinding::NoMarker.to_string()))?;
        if !loss.is_empty() {
            if loss != accepted_loss {
                return Ok(loss);
            }
            tracing::warn!(loss, "an operator has accepted that a part of the WAL is skipped");
        }
        if !puts.is_empty() {
            mark_pchannels_unavailable(leader).await?;
        }
        self.put_all(leader, puts).await?;
        leader.propose(quarantine::end_command()).await?.map_err(KeyspaceError::into_internal)?;
        *self.blocker.lock() = None;
        tracing::info!("the metadata matches the WAL; channels can now be assigned to streaming nodes");
        Ok(loss)
    }

    /// Returns the puts that reconcile Woodpecker's metadata with its files, and a description of any data loss.
    /// Returns `None` if only an operator can tell whether the old cluster is gone.
    async fn plan(&self, leader: &Leader) -> Result<Option<(Vec<PutRequest>, String)>, CallError> {
        // A collection is absent until its undrop ends, so a node that replayed its vchannels now would discard them.
        if UndropView::new(leader.view()?.as_ref()).has_running_undrop()? {
            return Err(unavailable("an undrop is still running".to_owned()));
        }
        let wals = woodpecker::read_wals(leader.view()?.as_ref())?;
        let stored = match self.stored_segments(&wals).await {
            Ok(stored) => stored,
            Err(reason) if self.storage.is_configured() => {
                return Err(unavailable(format!("Woodpecker's files cannot be listed: {reason}")));
            }
            // Milvus' nodes may use an object store that is not configured in Roost.
            Err(_) => StoredSegments::default(),
        };
        let mut puts = Vec::new();
        if !quarantine::is_restoring(leader.view()?.as_ref())? {
            // Metadata migrated from Milvus is up to date, unless the files show otherwise.
            if !wals.iter().any(|wal| wal.has_newer_segments(&stored)) {
                return Ok(Some((puts, String::new())));
            }
            puts.push(quarantine::restore_marker());
        }
        let Some(ended_ms) = self.outlast_old_cluster(leader).await? else { return Ok(None) };
        let now_ms = leader.view()?.clock_ms()?;
        // A restore puts garbage collection on hold, dated at the time of the backup.
        let backup_ms = leader.view()?.garbage().status()?.held_at_ms;
        let age_ms = if backup_ms > 0 { now_ms.saturating_sub(backup_ms) } else { 0 };
        let mut losses: BTreeMap<WalLoss, Vec<&str>> = BTreeMap::new();
        for wal in &wals {
            let (wal_puts, loss) = wal.reconcile(&stored, age_ms);
            puts.extend(wal_puts);
            if let Some(loss) = loss {
                losses.entry(loss).or_default().push(wal.name());
            }
        }
        puts.extend(woodpecker::skip_log_ids(leader.view()?.as_ref(), now_ms)?);
        puts.push(quarantine::end_marker(ended_ms << LOGICAL_BITS));
        let describe = |(loss, names): (&WalLoss, &Vec<&str>)| {
            format!("{loss} ({} of {} WALs, such as {})", names.len(), wals.len(), names.first().unwrap_or(&""))
        };
        let mut reasons: Vec<String> = losses.iter().map(describe).collect();
        reasons.extend(broker::possible_loss(leader.view()?.as_ref(), age_ms)?);
        Ok(Some((puts, reasons.join("; "))))
    }

    /// Fails while another cluster may append to the same WALs. Returns a time after all its timestamps and before all
    /// new ones, or `None` if its marker is missing.
    async fn outlast_old_cluster(&self, leader: &Leader) -> Result<Option<u64>, CallError> {
        let Some(markers) = self.read_markers(leader).await? else { return Ok(Some(leader.now_ms())) };
        // Milvus' coordinator writes no marker, and only a handover from it has no waiting time.
        let follows_milvus = quarantine::duration(leader.view()?.as_ref())? == Some(Duration::ZERO);
        if markers.is_empty() && !follows_milvus && *self.taken_over_term.lock() != Some(leader.term()) {
            return Ok(None);
        }
        self.watch.lock().check_all_stale(&markers).map_err(unavailable)?;
        if injected_bug::is_active("restore-old-timestamps") {
            return Ok(Some(leader.now_ms()));
        }
        let floor_ms = markers.values().map(MarkerHeartbeat::final_bound_ms).max().unwrap_or_default();
        skip_timestamps(leader, &self.oracle, floor_ms).await?;
        Ok(Some(floor_ms.max(leader.now_ms())))
    }

    /// Catalog changes get timestamps during the quarantine too.
    async fn skip_timestamps_early(&self, leader: &Leader) -> Result<(), CallError> {
        let markers = self.read_markers(leader).await?.unwrap_or_default();
        let floor_ms = markers.values().map(|marker| marker.tso_bound_ms).max().unwrap_or_default();
        skip_timestamps(leader, &self.oracle, floor_ms).await
    }

    /// Returns `None` if Roost knows no object store, so that the old cluster has written no marker either.
    async fn read_markers(&self, leader: &Leader) -> Result<Option<ForeignMarkers>, CallError> {
        if !has_store(&self.storage, leader)? {
            return Ok(None);
        }
        let unreadable = |reason| unavailable(format!("the markers of other clusters cannot be read: {reason}"));
        let store = StorageClient::connect(&self.storage).await.map_err(unreadable)?;
        let markers = Markers::new(&store, leader.raft().as_ref(), &self.storage)?;
        Ok(Some(markers.read_foreign().await.map_err(unreadable)?))
    }

    async fn stored_segments(&self, wals: &[Wal]) -> Result<StoredSegments, String> {
        if wals.is_empty() {
            return Ok(StoredSegments::default());
        }
        let store = StorageClient::connect(&self.storage).await?;
        match self.storage.kind {
            StorageKind::Local => woodpecker::segments_on_disk(&store).await,
            _ => woodpecker::segments_in_bucket(&store, wals).await,
        }
    }

    async fn put_all(&self, leader: &Leader, puts: Vec<PutRequest>) -> Result<(), CallError> {
        for batch in puts.chunks(PUTS_PER_TXN) {
            let success = batch.iter().map(|put| RequestOp { request: Some(Request::RequestPut(put.clone())) });
            let txn = TxnRequest { success: success.collect(), ..TxnRequest::default() };
            leader.propose(RunTxn { request: txn.encode_to_vec() }).await?.map_err(KeyspaceError::into_internal)?;
        }
        Ok(())
    }
}

/// After an undone export, the pchannels are still assigned to the stopped nodes. They must not count as replayed.
async fn mark_pchannels_unavailable(leader: &Leader) -> Result<(), CallError> {
    let rows = leader.view()?.pchannels()?;
    let assigned = rows.into_iter().filter(|row| row.node.is_some());
    let lost: Vec<_> = assigned.map(|row| (row.name, row.term)).collect();
    for batch in lost.chunks(MAX_PCHANNEL_BATCH) {
        leader.propose(MarkUnavailable { lost: batch.to_vec() }).await?;
    }
    Ok(())
}

fn unavailable(detail: String) -> CallError {
    Rejection::Unavailable { detail }.into()
}

#[tonic::async_trait]
impl CleanupTask for QuarantineTask {
    fn name(&self) -> &'static str {
        "quarantine"
    }

    async fn clean(&self, leader: &Leader) -> Result<(), CallError> {
        let duration = quarantine::duration(leader.view()?.as_ref())?;
        let Some(duration) = duration else { return Ok(()) };
        if *self.waited_term.lock() != Some(leader.term()) {
            let seconds = duration.as_secs();
            tracing::info!(seconds, "waiting until the old streaming nodes have ended");
            let (skipped, ()) = tokio::join!(self.skip_timestamps_early(leader), tokio::time::sleep(duration));
            if let Err(error) = skipped {
                tracing::debug!(%error, "the old cluster's timestamps are not skipped yet");
            }
            *self.waited_term.lock() = Some(leader.term());
        }
        if !self.try_end(leader, "").await?.is_empty() {
            tokio::time::sleep(LOSS_RETRY_DELAY).await;
        }
        Ok(())
    }
}

/// Why a restored cluster is not fully operational yet.
#[derive(Clone, Debug, thiserror::Error)]
pub enum RestoreFinding {
    #[error("the restored cluster assigns no channel yet: {0}")]
    Quarantine(String),
    /// Why a part of the WAL cannot be replayed.
    #[error(
        "the restored cluster assigns no channel, because it may lose writes that the backup lacks: {0}; \
         `roostctl backup skip-wal` accepts that"
    )]
    WalLoss(String),
    #[error(
        "the restored cluster assigns no channel, because the object store has no marker of the old cluster; \
         `roostctl backup take-over` states that it is gone"
    )]
    NoMarker,
    #[error("collections take no writes, because their WALs have changes from after the backup: {}", list(.0))]
    ClosedChannels(Vec<ClosedCollection>),
}

fn list(collections: &[ClosedCollection]) -> String {
    collections.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

impl DataCoord {
    /// Returns why a restored cluster is not fully operational, if so. Must run on the leader.
    pub fn restore_problem(&self) -> Result<Option<RestoreFinding>, CallError> {
        let view = self.metastore.local_view()?;
        let Some(duration) = quarantine::duration(view.as_ref())? else {
            let closed = reopen::closed_collections(&view)?;
            return Ok((!closed.is_empty()).then_some(RestoreFinding::ClosedChannels(closed)));
        };
        let reason =
            format!("it waits {} s, until the streaming nodes of the old cluster have ended", duration.as_secs());
        Ok(self.quarantine.blocker.lock().clone().or(Some(RestoreFinding::Quarantine(reason))))
    }

    /// Lets the quarantine end without a marker of the old cluster. Must run on the leader.
    pub(crate) async fn take_over_wal(&self, call: &Call) -> Result<TakeOverWalResponse, CallError> {
        self.metastore.read_barrier(call).await?;
        let leader = Leader::current(self.metastore.proposer())?;
        if !matches!(self.restore_problem()?, Some(RestoreFinding::NoMarker)) {
            return Err(Rejection::invalid("the cluster does not wait for that: see `roostctl problems`").into());
        }
        tracing::warn!("an operator has stated that no other cluster uses the WALs");
        *self.quarantine.taken_over_term.lock() = Some(leader.term());
        Ok(TakeOverWalResponse {})
    }

    /// Ends the quarantine if the operator accepts the reported loss of WAL entries. Must run on the leader.
    pub(crate) async fn skip_wal(&self, request: &CallContext<SkipWalRequest>) -> Result<SkipWalResponse, CallError> {
        self.metastore.read_barrier(&request.call).await?;
        let leader = Leader::current(self.metastore.proposer())?;
        Ok(SkipWalResponse { loss: self.quarantine.try_end(&leader, &request.message.accepted_loss).await? })
    }
}
