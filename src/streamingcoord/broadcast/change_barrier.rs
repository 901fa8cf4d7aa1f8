//! Delays the reply to a catalog change until it has reached the WALs and the proxies, as in Milvus. The WALs carry the
//! change to streaming nodes, and the proxies must invalidate their caches. Otherwise either could reject an insert
//! that immediately follows the creation of its partition.
//!
//! The change is committed regardless. If the call's deadline expires first, the error says so.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_cluster::change_barrier::{BarrierScope, ChangeBarrier};
use roost_cluster::delivery::{DeliveryOutcome, has_streaming_node, wait_for_wal};
use roost_cluster::raft_node::{RaftNode, RaftNodeError};
use roost_milvus::proxies::ProxyRegistry;
use roost_platform::trace::{self, CallPhase};
use roost_state_machine::pb::store::{BroadcastState, BroadcastTask};
use roost_state_machine::state::View;

use crate::broadcast::BroadcastProgress;

/// Callers are throttled while more notices (control channel messages) than this are queued. A node acknowledges each
/// notice with an RPC, and flushes no rows of that WAL in the meantime.
pub(super) const NOTICES_QUEUED_MAX: usize = 64;
/// Bounds the throttling. The change is already usable, so an unowned control channel only slows callers down.
const THROTTLE_TIMEOUT: Duration = Duration::from_secs(1);

/// How often to check whether the announcer, which backfills CreateCollection messages, has reached a collection.
const ANNOUNCER_POLL_INTERVAL: Duration = Duration::from_millis(50);

pub struct CatalogBarrier {
    raft: Arc<dyn RaftNode>,
    broadcasts: Arc<BroadcastProgress>,
    proxies: Arc<ProxyRegistry>,
}

fn affected_collection(change: &BarrierScope, view: &View<'_>) -> io::Result<Option<i64>> {
    match change {
        BarrierScope::Collection(id) => Ok(Some(*id)),
        BarrierScope::Partition { database, collection, id } => {
            if let Some(task) = id.map_or(Ok(None), |id| partition_broadcast(view, id))? {
                return Ok(Some(task.subject_id));
            }
            let Some(database) = view.database(database)? else { return Ok(None) };
            Ok(view.collection(database.id, collection)?.map(|row| row.id))
        }
        BarrierScope::ProxyCaches | BarrierScope::ControlChannel => Ok(None),
    }
}

/// Finds a pending broadcast for the partition. The scan is short, as few are pending while streaming nodes exist.
fn partition_broadcast(view: &View<'_>, partition_id: i64) -> io::Result<Option<BroadcastTask>> {
    if !has_streaming_node(view)? {
        return Ok(None);
    }
    let broadcasts = view.broadcasts();
    for id in broadcasts.ids(BroadcastState::Pending, None, usize::MAX)? {
        let Some(task) = broadcasts.task(id)? else { continue };
        if broadcasts.partition_id(&task)? == Some(partition_id) {
            return Ok(Some(task));
        }
    }
    Ok(None)
}

/// Whether the collection predates the first channel assignment and has not been announced yet.
fn awaits_announcer(view: &View<'_>, collection_id: i64) -> io::Result<bool> {
    if view.streaming()?.announced || !has_streaming_node(view)? {
        return Ok(false);
    }
    let lacks_start = view.collection_by_id(collection_id)?.is_some_and(|row| row.start_positions.is_empty());
    Ok(lacks_start && view.broadcasts().undelivered(collection_id)?.is_empty())
}

fn blocking_tasks(view: &View<'_>, collection_id: i64) -> io::Result<Vec<BroadcastTask>> {
    if !view.streaming()?.ever_enabled || !has_streaming_node(view)? {
        return Ok(Vec::new());
    }
    view.broadcasts().undelivered(collection_id)
}

impl CatalogBarrier {
    pub fn new(raft: Arc<dyn RaftNode>, broadcasts: Arc<BroadcastProgress>, proxies: Arc<ProxyRegistry>) -> Arc<Self> {
        Arc::new(CatalogBarrier { raft, broadcasts, proxies })
    }

    async fn wait_for_all(&self, change: &BarrierScope, deadline: Instant) -> Result<(), CallError> {
        let collection = affected_collection(change, &self.raft.view()?)?;
        match collection {
            Some(collection_id) => self.wait_for_collection(collection_id, deadline).await?,
            None => self.throttle(deadline).await?,
        }
        if matches!(change, BarrierScope::ControlChannel) {
            return Ok(());
        }
        // Wait for the proxies last, because the WAL acks change the collection once more.
        match self.proxies.wait_and_find_lagging(deadline).await {
            Some(proxy) => Err(CallError::unfinished(format!("proxy {proxy} has not confirmed it"), proxy)),
            None => Ok(()),
        }
    }

    async fn wait_for_collection(&self, collection_id: i64, deadline: Instant) -> Result<(), CallError> {
        while awaits_announcer(&self.raft.view()?, collection_id)? {
            if Instant::now() >= deadline {
                return Err(CallError::unfinished("no streaming node has opened its WALs", collection_id));
            }
            let _phase = trace::enter(CallPhase::Wal);
            tokio::time::sleep(ANNOUNCER_POLL_INTERVAL).await;
        }
        match wait_for_wal(self.raft.as_ref(), deadline, |view| blocking_tasks(view, collection_id)).await? {
            DeliveryOutcome::Blocked(task) => Err(CallError::unfinished(task.timeout_reason(), task.progress())),
            DeliveryOutcome::NothingPending | DeliveryOutcome::Complete => Ok(()),
        }
    }

    /// Keeps callers from outrunning the control channel.
    async fn throttle(&self, deadline: Instant) -> io::Result<()> {
        let mut queued = self.broadcasts.queued_notices();
        let is_full = *queued.borrow() > NOTICES_QUEUED_MAX;
        if is_full && has_streaming_node(&self.raft.view()?)? {
            let _phase = trace::enter(CallPhase::Wal);
            let drained = queued.wait_for(|count| *count <= NOTICES_QUEUED_MAX);
            let _ = tokio::time::timeout_at(deadline.min(Instant::now() + THROTTLE_TIMEOUT).into(), drained).await;
        }
        Ok(())
    }
}

#[tonic::async_trait]
impl ChangeBarrier for CatalogBarrier {
    async fn wait(&self, call: &Call, change: &BarrierScope) -> Result<(), CallError> {
        let mut leadership = self.raft.leadership();
        let initial = *leadership.borrow_and_update();
        let outcome = tokio::select! {
            outcome = self.wait_for_all(change, call.reply_deadline()) => outcome,
            _ = leadership.wait_for(|current| *current != initial) => Ok(()),
        };
        // Only the leader tracks proxy invalidations. On retry, the next leader finds the change by its request id.
        let is_deposed = !initial.is_self || *leadership.borrow() != initial;
        if is_deposed && !matches!(change, BarrierScope::ControlChannel) {
            return Err(CallError::Retry(RaftNodeError::Unknown("another node leads now".into())));
        }
        outcome
    }
}
