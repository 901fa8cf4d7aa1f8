//! Keeps a change of a collection from its readers until Milvus' logs have it. Roost commits a change before it
//! announces it, and a proxy writes rows according to what it has read. A streaming node rejects rows of a partition
//! that it does not know, and its engine ends the process at a field that it does not know. Rows that precede a
//! truncation in the log are deleted. Any other alteration is safe to see early, so readers wait for it only briefly.

use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, Instant};

use roost_core::cluster::call::Call;
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::delivery::{self, Delivery, has_streaming_node};
use roost_core::error::Rejection;
use roost_core::pb::messages::MessageType;
use roost_core::pb::milvus::{ShowPartitionsRequest, ShowPartitionsResponse};
use roost_core::pb::store::BroadcastTask;
use roost_core::rpc::handler::CallContext;
use roost_core::state::{PARTITION_ANNOUNCED_SINCE, View, worker};

use crate::Lookup;
use crate::catalog::Catalog;

/// How long a description waits for any alteration, which changes the collection's timestamp once more when the logs
/// have it. SDKs send that timestamp with their rows, and read it again only once.
const ALTERATION_WAIT: Duration = Duration::from_secs(1);

/// How long a client waits for a new partition that it has found. After that it is told of it all the same.
const PARTITION_WAIT: Duration = Duration::from_secs(3);

/// From this age on, a broadcast gets neither of those waits. A proxy runs such calls in 16 workers for all
/// collections, which one stuck WAL would keep busy.
const STUCK_AGE_MS: u64 = 10_000;

/// How long after a change the descriptions of a proxy of 3.0 may wait. A change waits longer for its invalidation.
const PROXY_3_WAIT: Duration = Duration::from_secs(8);

/// Who reads a collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reader {
    /// It sees no schema and no truncation early, and new collections and partitions only without streaming nodes.
    Proxy,
    /// It writes no rows itself.
    Client,
}

impl Catalog {
    /// Returns what `read` finds, once the logs have it. `read` also returns the collection's id.
    pub(crate) async fn announced<T, F>(
        &self,
        call: &Call,
        reader: Reader,
        read: impl Fn() -> F,
    ) -> Result<T, CallError>
    where
        F: Future<Output = Result<(i64, T), CallError>>,
    {
        let briefly = call.answer_by().min(Instant::now() + ALTERATION_WAIT);
        let wait = |collection_id: i64| async move {
            let select = |view: &View<'_>| alterations(view, collection_id);
            let altered = delivery::wait_for_logs(self.metastore.replica().as_ref(), briefly, select).await?;
            let has_waited = reader == Reader::Proxy && self.hold_proxy(collection_id, call.answer_by()).await?;
            Ok::<_, CallError>(has_waited || altered != Delivery::NothingPending)
        };
        let (collection_id, found) = read().await?;
        if !wait(collection_id).await? {
            return Ok(found);
        }
        // The acknowledgements have changed the collection. A third read could be followed by further changes for ever.
        let (collection_id, found) = read().await?;
        if wait(collection_id).await? {
            // Fails if it was dropped meanwhile. A proxy would cache that reply in spite of the drop's notice.
            let (current_id, _) = read().await?;
            if current_id != collection_id {
                let detail = "the name was given to another collection meanwhile; ask again".into();
                return Err(Rejection::Unavailable { detail }.into());
            }
        }
        Ok(found)
    }

    /// Returns the partitions that a proxy may see. It waits only where [`hidden_partitions`] is not at work.
    pub(crate) async fn announced_partitions(
        &self,
        asked: &CallContext<ShowPartitionsRequest>,
        which: Lookup,
    ) -> Result<ShowPartitionsResponse, CallError> {
        let read = || self.partitions_with_id(asked, which, Reader::Proxy);
        if self.metastore.local_view()?.apply_version()? < PARTITION_ANNOUNCED_SINCE {
            return self.announced(&asked.call, Reader::Proxy, read).await;
        }
        // A proxy joins this reply to an earlier description. A wait would let the name pass to another collection.
        Ok(read().await?.1)
    }

    /// Waits until proxies see these partitions, because a client that is told of one writes to it.
    pub(crate) async fn wait_for_partitions(&self, call: &Call, collection_id: i64, ids: &[i64]) -> io::Result<()> {
        let select = |view: &View<'_>| {
            let mut hidden = hidden_partitions(view, collection_id)?;
            without_stuck(view, ids.iter().filter_map(|id| hidden.remove(id)).collect())
        };
        let until = call.answer_by().min(Instant::now() + PARTITION_WAIT);
        delivery::wait_for_logs(self.metastore.replica().as_ref(), until, select).await.map(drop)
    }

    /// Waits for the pending broadcasts that a proxy must not see early. Returns whether there were any.
    async fn hold_proxy(&self, collection_id: i64, until: Instant) -> Result<bool, CallError> {
        let select = |view: &View<'_>| awaited(view, collection_id);
        let cut_off = hold_ends(&self.metastore.local_view()?, select)?;
        let cut_off = cut_off.filter(|end| *end < until);
        let until = cut_off.unwrap_or(until);
        match delivery::wait_for_logs(self.metastore.replica().as_ref(), until, select).await? {
            Delivery::NothingPending => Ok(false),
            // The proxy's own call has changed nothing, and it asks again if the error allows that.
            Delivery::HeldUp(task) => {
                let detail = format!("collection {collection_id}: {}", task.delay());
                Err(if cut_off.is_some() { Rejection::Internal { detail } } else { Rejection::Unavailable { detail } }
                    .into())
            }
            Delivery::Complete => Ok(true),
        }
    }
}

/// A proxy of 3.0 takes no invalidation of any collection while a description is open, or is being repeated. Returns
/// when it must be refused for good, if the cluster has such nodes.
fn hold_ends(
    view: &View<'_>,
    select: impl Fn(&View<'_>) -> io::Result<Vec<BroadcastTask>>,
) -> io::Result<Option<Instant>> {
    let Some(created_ms) = select(view)?.iter().map(|task| task.created_ms).min() else { return Ok(None) };
    let age = Duration::from_millis(view.clock_ms()?.saturating_sub(created_ms));
    Ok(worker::knows_3(view.as_ref())?.then(|| Instant::now() + PROXY_3_WAIT.saturating_sub(age)))
}

fn alterations(view: &View<'_>, collection_id: i64) -> io::Result<Vec<BroadcastTask>> {
    let mut tasks = view.broadcasts().undelivered(collection_id)?;
    tasks.retain(|task| task.kind() == MessageType::AlterCollection);
    without_stuck(view, tasks)
}

fn without_stuck(view: &View<'_>, mut tasks: Vec<BroadcastTask>) -> io::Result<Vec<BroadcastTask>> {
    if !tasks.is_empty() {
        let now_ms = view.clock_ms()?;
        tasks.retain(|task| now_ms.saturating_sub(task.created_ms) < STUCK_AGE_MS);
    }
    Ok(tasks)
}

fn awaited(view: &View<'_>, collection_id: i64) -> io::Result<Vec<BroadcastTask>> {
    let (tasks, mut awaited) = (view.broadcasts().undelivered(collection_id)?, Vec::new());
    // A proxy describes a collection for most DDL, which must work without streaming nodes.
    let awaits_creations = !tasks.is_empty() && has_streaming_node(view)?;
    let awaits_partitions = awaits_creations && view.apply_version()? < PARTITION_ANNOUNCED_SINCE;
    for task in tasks {
        let is_awaited = match task.kind() {
            MessageType::TruncateCollection => true,
            MessageType::CreateCollection => awaits_creations,
            MessageType::CreatePartition => awaits_partitions,
            _ => view.broadcasts().changes_schema(&task)?,
        };
        awaited.extend(is_awaited.then_some(task));
    }
    Ok(awaited)
}

/// Returns the partitions that proxies do not see yet, with their creations. If a proxy waited for them, it would stop
/// the rows of all other partitions.
pub(crate) fn hidden_partitions(view: &View<'_>, collection_id: i64) -> io::Result<BTreeMap<i64, BroadcastTask>> {
    let mut tasks = view.broadcasts().undelivered(collection_id)?;
    tasks.retain(|task| task.kind() == MessageType::CreatePartition && task.left() > 0);
    if tasks.is_empty() || !has_streaming_node(view)? || view.apply_version()? < PARTITION_ANNOUNCED_SINCE {
        return Ok(BTreeMap::new());
    }
    let mut hidden = BTreeMap::new();
    for task in tasks {
        hidden.extend(view.broadcasts().partition_of(&task)?.map(|id| (id, task)));
    }
    Ok(hidden)
}
