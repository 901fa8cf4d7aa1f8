//! Delays the answer to a change of the catalogue until the logs and the proxies have it, as in Milvus. The logs carry
//! the change to streaming nodes, and the proxies cache the previous state. Otherwise an insert right after the
//! creation of its partition could be rejected by either of them.
//!
//! The change is committed in any case. If the call's time ends first, the caller is told so.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use roost_core::cluster::call::Call;
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::change_barrier::{Change, ChangeBarrier};
use roost_core::cluster::delivery::{Delivery, has_streaming_node, wait_for_logs};
use roost_core::cluster::replica::{self, Replica};
use roost_core::pb::store::{BroadcastState, BroadcastTask};
use roost_core::proxies::ProxyStatuses;
use roost_core::state::View;
use roost_core::trace::{self, Phase};

use crate::broadcast::BroadcastProgress;

/// Callers wait while more notices are queued. A node acknowledges each one with a call, and saves no rows of that log
/// meanwhile.
const NOTICES_QUEUED_MAX: usize = 64;
/// The longest such wait. The change itself can be used, so a control channel without a node only slows callers down.
const NOTICES_WAIT: Duration = Duration::from_secs(1);

/// Interval between checks whether the announcer has done its work.
const ANNOUNCER_LOOK: Duration = Duration::from_millis(50);
/// The first apply version that announces the collections that are older than the first assignment of a channel.
const ANNOUNCED_SINCE: u32 = 9;

/// Waits for the logs and the proxies.
pub struct CatalogBarrier {
    replica: Arc<dyn Replica>,
    broadcasts: Arc<BroadcastProgress>,
    proxies: Arc<ProxyStatuses>,
}

fn collection_of(change: &Change, view: &View<'_>) -> io::Result<Option<i64>> {
    match change {
        Change::Collection(id) => Ok(Some(*id)),
        Change::Partition { database, collection, id } => {
            if let Some(task) = id.map_or(Ok(None), |id| pending_about(view, id))? {
                return Ok(Some(task.subject_id));
            }
            let Some(database) = view.database(database)? else { return Ok(None) };
            Ok(view.collection(database.id, collection)?.map(|row| row.id))
        }
        Change::Cached | Change::Noticed => Ok(None),
    }
}

/// Returns a broadcast about the partition that callers wait for. Few are pending while there are streaming nodes.
fn pending_about(view: &View<'_>, partition_id: i64) -> io::Result<Option<BroadcastTask>> {
    if !has_streaming_node(view)? {
        return Ok(None);
    }
    let broadcasts = view.broadcasts();
    for id in broadcasts.ids(BroadcastState::Pending, None, usize::MAX)? {
        let Some(task) = broadcasts.task(id)? else { continue };
        if broadcasts.partition_of(&task)? == Some(partition_id) {
            return Ok(Some(task));
        }
    }
    Ok(None)
}

/// Whether a collection has no broadcast yet, because the cluster's first streaming node had no channel.
fn awaits_announcer(view: &View<'_>, collection_id: i64) -> io::Result<bool> {
    if view.streaming()?.announced || view.apply_version()? < ANNOUNCED_SINCE || !has_streaming_node(view)? {
        return Ok(false);
    }
    let is_missing = view.collection_by_id(collection_id)?.is_some_and(|row| row.start_positions.is_empty());
    Ok(is_missing && view.broadcasts().undelivered(collection_id)?.is_empty())
}

fn awaited(view: &View<'_>, collection_id: i64) -> io::Result<Vec<BroadcastTask>> {
    if !view.streaming()?.ever_enabled || !has_streaming_node(view)? {
        return Ok(Vec::new());
    }
    view.broadcasts().undelivered(collection_id)
}

impl CatalogBarrier {
    pub fn new(
        replica: Arc<dyn Replica>,
        broadcasts: Arc<BroadcastProgress>,
        proxies: Arc<ProxyStatuses>,
    ) -> Arc<Self> {
        Arc::new(CatalogBarrier { replica, broadcasts, proxies })
    }

    async fn wait_for_all(&self, change: &Change, until: Instant) -> Result<(), CallError> {
        let collection = collection_of(change, &self.replica.view()?)?;
        match collection {
            Some(collection_id) => self.wait_for_collection(collection_id, until).await?,
            None => self.wait_for_room(until).await?,
        }
        if matches!(change, Change::Noticed) {
            return Ok(());
        }
        // After the logs, because their acknowledgements change the collection once more.
        match self.proxies.wait_processed(until).await {
            Some(proxy) => Err(CallError::unfinished(format!("proxy {proxy} has not confirmed it"), proxy)),
            None => Ok(()),
        }
    }

    async fn wait_for_collection(&self, collection_id: i64, until: Instant) -> Result<(), CallError> {
        while awaits_announcer(&self.replica.view()?, collection_id)? {
            if Instant::now() >= until {
                return Err(CallError::unfinished("no streaming node has opened its logs", collection_id));
            }
            let _phase = trace::enter(Phase::Wal);
            tokio::time::sleep(ANNOUNCER_LOOK).await;
        }
        match wait_for_logs(self.replica.as_ref(), until, |view| awaited(view, collection_id)).await? {
            Delivery::HeldUp(task) => Err(CallError::unfinished(task.delay(), task.step())),
            Delivery::NothingPending | Delivery::Complete => Ok(()),
        }
    }

    /// Keeps callers from outrunning the control channel.
    async fn wait_for_room(&self, until: Instant) -> io::Result<()> {
        let mut queued = self.broadcasts.queued_notices();
        let is_long = *queued.borrow() > NOTICES_QUEUED_MAX;
        if is_long && has_streaming_node(&self.replica.view()?)? {
            let _phase = trace::enter(Phase::Wal);
            let has_room = queued.wait_for(|count| *count <= NOTICES_QUEUED_MAX);
            let _ = tokio::time::timeout_at(until.min(Instant::now() + NOTICES_WAIT).into(), has_room).await;
        }
        Ok(())
    }
}

#[tonic::async_trait]
impl ChangeBarrier for CatalogBarrier {
    async fn wait(&self, call: &Call, change: &Change) -> Result<(), CallError> {
        let mut leadership = self.replica.leadership();
        let seen = *leadership.borrow_and_update();
        let outcome = tokio::select! {
            outcome = self.wait_for_all(change, call.answer_by()) => outcome,
            _ = leadership.wait_for(|now| *now != seen) => Ok(()),
        };
        // Only the leader knows what the proxies have. The next one finds the change under the call's request id.
        let is_deposed = !seen.is_self || *leadership.borrow() != seen;
        if is_deposed && !matches!(change, Change::Noticed) {
            return Err(CallError::Retry(replica::Error::Unknown("another node leads now".into())));
        }
        outcome
    }
}
