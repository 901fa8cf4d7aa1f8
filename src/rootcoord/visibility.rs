//! Hides a collection change from readers until it has been broadcast to the WALs. Roost commits a change before
//! broadcasting it, so a proxy that saw it early could write rows ahead of its WAL message. A streaming node rejects
//! rows of an unknown partition, crashes on an unknown field, and would lose acknowledged rows to a truncation message
//! that arrives after them. Any other alteration is safe to see early, so readers wait for it only briefly.

use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, Instant};

use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_cluster::delivery::{self, DeliveryOutcome, has_streaming_node};
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::messages::MessageType;
use roost_state_machine::pb::store::BroadcastTask;
use roost_state_machine::state::View;
use roost_state_machine::state::cluster::worker;

use crate::catalog::Catalog;

/// How long DescribeCollection waits for a pending alteration, which bumps the collection's timestamp again once it
/// reaches the WALs. SDKs send that timestamp with their rows. If it is stale, they describe the collection and retry
/// only once, so a second bump would fail the write.
const ALTERATION_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a client's read waits for a new partition to reach the WALs before returning the partition anyway.
const PARTITION_TIMEOUT: Duration = Duration::from_secs(3);

/// A broadcast of this age counts as stuck, and both waits above are skipped. A proxy runs these calls on 16 workers
/// shared by all collections, which one stuck WAL would otherwise exhaust.
const STUCK_AGE_MS: u64 = 10_000;

/// How long after a change a Milvus 3.0 proxy's describe call may block. The proxy accepts no cache invalidation
/// meanwhile, so the call must end before the DDL call stops waiting for that proxy.
const V3_PROXY_TIMEOUT: Duration = Duration::from_secs(8);

/// The kind of caller that reads a collection's metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reader {
    /// Never sees a schema change or truncation early. Sees new collections and partitions early only if there is no
    /// streaming node.
    Proxy,
    /// Does not write to the WALs itself.
    Client,
}

impl Catalog {
    /// Calls `read`, which returns a collection id and a value, and waits for that collection's changes to reach the
    /// WALs. On timeout, returns the value anyway, unless `reader` must not see the pending change.
    pub(crate) async fn read_after_wal<T, F>(
        &self,
        call: &Call,
        reader: Reader,
        read: impl Fn() -> F,
    ) -> Result<T, CallError>
    where
        F: Future<Output = Result<(i64, T), CallError>>,
    {
        let deadline = call.reply_deadline().min(Instant::now() + ALTERATION_TIMEOUT);
        let wait = |collection_id: i64| async move {
            let select = |view: &View<'_>| pending_alterations(view, collection_id);
            let state = delivery::wait_for_wal(self.metastore.raft().as_ref(), deadline, select).await?;
            let has_waited = reader == Reader::Proxy && self.block_proxy(collection_id, call.reply_deadline()).await?;
            Ok::<_, CallError>(has_waited || state != DeliveryOutcome::NothingPending)
        };
        let (collection_id, value) = read().await?;
        if !wait(collection_id).await? {
            return Ok(value);
        }
        // The WAL acks have updated the collection, so read it again, but only once: changes could keep coming.
        let (collection_id, value) = read().await?;
        if wait(collection_id).await? {
            // Fail if the collection was dropped meanwhile, or the proxy would cache it after the drop's invalidation.
            let (current_id, _) = read().await?;
            if current_id != collection_id {
                let detail = "the name was given to another collection meanwhile; ask again".into();
                return Err(Rejection::Unavailable { detail }.into());
            }
        }
        Ok(value)
    }

    /// Waits, with a timeout, until proxies can see these partitions: a client may write to any partition it sees.
    pub(crate) async fn wait_for_partitions(&self, call: &Call, collection_id: i64, ids: &[i64]) -> io::Result<()> {
        let select = |view: &View<'_>| {
            let mut hidden = hidden_partitions(view, collection_id)?;
            without_stuck(view, ids.iter().filter_map(|id| hidden.remove(id)).collect())
        };
        let deadline = call.reply_deadline().min(Instant::now() + PARTITION_TIMEOUT);
        delivery::wait_for_wal(self.metastore.raft().as_ref(), deadline, select).await.map(drop)
    }

    /// Waits for the pending broadcasts that a proxy must not see early. Returns whether there were any.
    async fn block_proxy(&self, collection_id: i64, deadline: Instant) -> Result<bool, CallError> {
        let select = |view: &View<'_>| blocking_broadcasts(view, collection_id);
        let cutoff = v3_proxy_cutoff(&self.metastore.local_view()?, select)?;
        let cutoff = cutoff.filter(|end| *end < deadline);
        let deadline = cutoff.unwrap_or(deadline);
        match delivery::wait_for_wal(self.metastore.raft().as_ref(), deadline, select).await? {
            DeliveryOutcome::NothingPending => Ok(false),
            // The proxy's call is read-only, and the proxy repeats it if the error is retriable.
            DeliveryOutcome::Blocked(task) => {
                let detail = format!("collection {collection_id}: {}", task.timeout_reason());
                Err(if cutoff.is_some() { Rejection::Internal { detail } } else { Rejection::Unavailable { detail } }
                    .into())
            }
            DeliveryOutcome::Complete => Ok(true),
        }
    }
}

/// Returns when a blocked describe call must fail with a non-retriable error, if the cluster has Milvus 3.0 nodes. A
/// 3.0 proxy accepts no cache invalidation for any collection while such a call is in flight or being retried.
fn v3_proxy_cutoff(
    view: &View<'_>,
    select: impl Fn(&View<'_>) -> io::Result<Vec<BroadcastTask>>,
) -> io::Result<Option<Instant>> {
    let Some(created_ms) = select(view)?.iter().map(|task| task.created_ms).min() else { return Ok(None) };
    let age = Duration::from_millis(view.clock_ms()?.saturating_sub(created_ms));
    Ok(worker::has_milvus3(view.as_ref())?.then(|| Instant::now() + V3_PROXY_TIMEOUT.saturating_sub(age)))
}

fn pending_alterations(view: &View<'_>, collection_id: i64) -> io::Result<Vec<BroadcastTask>> {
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

fn blocking_broadcasts(view: &View<'_>, collection_id: i64) -> io::Result<Vec<BroadcastTask>> {
    let tasks = view.broadcasts().undelivered(collection_id)?;
    let mut blocking = Vec::new();
    // A proxy describes a collection for most DDL, which must work without streaming nodes.
    let awaits_creations = !tasks.is_empty() && has_streaming_node(view)?;
    for task in tasks {
        let is_blocking = match task.kind() {
            MessageType::TruncateCollection => true,
            MessageType::CreateCollection => awaits_creations,
            _ => view.broadcasts().changes_schema(&task)?,
        };
        blocking.extend(is_blocking.then_some(task));
    }
    Ok(blocking)
}

/// Returns the partitions still hidden from proxies, each with its pending CreatePartition broadcast. Blocking the
/// proxy instead would stall writes to all other partitions.
pub(crate) fn hidden_partitions(view: &View<'_>, collection_id: i64) -> io::Result<BTreeMap<i64, BroadcastTask>> {
    let mut tasks = view.broadcasts().undelivered(collection_id)?;
    tasks.retain(|task| task.kind() == MessageType::CreatePartition && task.unacked() > 0);
    if tasks.is_empty() || !has_streaming_node(view)? {
        return Ok(BTreeMap::new());
    }
    let mut hidden = BTreeMap::new();
    for task in tasks {
        hidden.extend(view.broadcasts().partition_id(&task)?.map(|id| (id, task)));
    }
    Ok(hidden)
}
