//! The registry through which other modules list the proxies, invalidate their caches and wait for them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use parking_lot::Mutex;
use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_cluster::raft_node::RaftNodeError;
use roost_platform::trace::{self, CallPhase};
use roost_state_machine::error::Rejection;
use roost_state_machine::limits;
use roost_state_machine::pb::common::MsgType;
use roost_state_machine::pb::proxy::InvalidateCollMetaCacheRequest;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};

use super::connection::{InvalidationBarrier, ProxyConnection};
use super::invalidation::{Invalidation, StaleMeta, Urgency};

/// Maximum number of barrier requests that may be queued for the proxy task.
const BARRIER_REQUESTS_MAX: usize = 8192;
/// Time for the proxy task to answer a call that has none left.
const ROUND_TRIP_TIMEOUT: Duration = Duration::from_millis(100);
/// Stands for the proxies until a new leader has read their sessions.
const UNKNOWN_PROXY: i64 = 0;

/// A proxy's status for operators.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ProxyStatus {
    pub id: i64,
    pub address: String,
    pub version: String,
    /// Number of pending invalidations.
    pub stale: usize,
    /// Whether the proxy has accepted rates from the current leader.
    pub rates_set: bool,
    /// The error of the last attempt, or `None` if it succeeded.
    pub error: Option<String>,
}

/// Asks the proxy task for one barrier per proxy, covering all invalidations so far.
pub(super) type BarrierRequest = oneshot::Sender<Vec<InvalidationBarrier>>;

/// The proxy connections of the current term; empty unless this node is the leader.
#[derive(Default)]
pub struct ProxyRegistry {
    connections: Mutex<Vec<Arc<ProxyConnection>>>,
    /// The proxy that counts as lagging while none can be asked. It outlasts the term, because the end of a term
    /// confirms nothing.
    first_id: Mutex<Option<i64>>,
    /// The channel to the proxy task, while this node is the leader.
    requests: Mutex<Option<mpsc::Sender<BarrierRequest>>>,
}

impl ProxyRegistry {
    pub fn statuses(&self) -> Vec<ProxyStatus> {
        self.connections.lock().iter().map(|conn| conn.status()).collect()
    }

    /// Returns the proxies that have owed a confirmation for this long.
    pub fn unconfirmed(&self, at_least: Duration) -> Vec<ProxyStatus> {
        let connections = self.connections.lock();
        let late = connections.iter().filter(|conn| conn.unconfirmed_for().is_some_and(|age| age >= at_least));
        late.map(|conn| conn.status()).collect()
    }

    /// Queues an invalidation for every proxy without waiting. Has no effect on a follower, or before a new leader has
    /// connected to the proxies; the leader invalidates their whole caches when it connects.
    pub fn invalidate(&self, request: InvalidateCollMetaCacheRequest) -> Result<(), Rejection> {
        let msg_type = request.base.as_ref().map_or(MsgType::Undefined, |base| base.msg_type());
        let InvalidateCollMetaCacheRequest { db_name, collection_name, collection_id, partition_name, .. } = request;
        if [&db_name, &collection_name, &partition_name].into_iter().any(|name| name.len() > limits::MAX_NAME_BYTES) {
            let detail = format!("a name of more than {} bytes", limits::MAX_NAME_BYTES);
            return Err(Rejection::ParameterTooLarge { detail });
        }
        let database = db_name;
        let collection = collection_name;
        let partition = partition_name;
        let item = Invalidation::Meta(StaleMeta { msg_type, database, collection, collection_id, partition });
        self.queue(item);
        Ok(())
    }

    /// Makes every proxy call GetShardLeaders before its next search of the collection. Does not wait.
    pub fn invalidate_shard_leaders(&self, collection_id: i64) {
        self.queue(Invalidation::ShardLeaders(collection_id));
    }

    fn queue(&self, item: Invalidation) {
        for conn in self.connections.lock().iter() {
            conn.invalidate(std::slice::from_ref(&item), Urgency::Routine);
        }
    }

    /// Waits until each proxy has processed the invalidations of all changes that were applied before this call.
    /// Returns `None` on success, or the id of a lagging proxy if the deadline expires first.
    pub async fn wait_and_find_lagging(&self, deadline: Instant) -> Option<i64> {
        self.wait_for(|_| true, deadline).await
    }

    /// Like `wait_and_find_lagging`, but only for the proxies that must confirm a removal or be evicted.
    pub async fn wait_for_removals(&self, deadline: Instant) -> Option<i64> {
        self.wait_for(InvalidationBarrier::has_removal, deadline).await
    }

    /// Waits until no proxy may search a released or withdrawn delegator, which misses imports and truncations. Must
    /// run on the leader.
    pub async fn wait_for_stale(&self, call: &Call) -> Result<(), CallError> {
        let deadline = call.reply_deadline().max(Instant::now() + ROUND_TRIP_TIMEOUT);
        let Some(proxy) = self.wait_for_removals(deadline).await else { return Ok(()) };
        if Instant::now() < deadline {
            return Err(CallError::Retry(RaftNodeError::Unknown("the term has ended, or only just begun".into())));
        }
        Err(CallError::unfinished(format!("searches through proxy {proxy} may be outdated"), proxy))
    }

    async fn wait_for(&self, is_awaited: fn(&InvalidationBarrier) -> bool, deadline: Instant) -> Option<i64> {
        let _phase = trace::enter(CallPhase::ProxyCaches);
        let first_id = (*self.first_id.lock())?;
        let requests = self.requests.lock().clone();
        let (tx, rx) = oneshot::channel();
        let round_trip = async {
            requests?.send(tx).await.ok()?;
            rx.await.ok()
        };
        let Ok(Some(barrier)) = tokio::time::timeout_at(deadline.into(), round_trip).await else {
            return Some(first_id);
        };
        let awaited = barrier.into_iter().filter(is_awaited);
        let timed_out = join_all(awaited.map(|barrier| barrier.wait_and_find_lagging(deadline))).await;
        timed_out.into_iter().flatten().next()
    }

    /// Opens the channel for barrier requests. The proxy task calls this when the node becomes the leader.
    pub(super) fn open(&self) -> mpsc::Receiver<BarrierRequest> {
        let (sender, requests) = mpsc::channel(BARRIER_REQUESTS_MAX);
        *self.requests.lock() = Some(sender);
        *self.first_id.lock() = Some(UNKNOWN_PROXY);
        requests
    }

    pub(super) fn close(&self) {
        *self.requests.lock() = None;
        self.connections.lock().clear();
    }

    pub(super) fn set_connections(&self, connections: Vec<Arc<ProxyConnection>>) {
        *self.first_id.lock() = connections.first().map(|conn| conn.session.id);
        *self.connections.lock() = connections;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nodes::proxy::ProxySession;

    #[tokio::test]
    async fn nothing_is_confirmed_before_the_sessions_are_read_or_after_the_term() {
        let registry = ProxyRegistry::default();
        let _requests = registry.open();
        assert_eq!(registry.wait_and_find_lagging(Instant::now()).await, Some(UNKNOWN_PROXY));
        registry.set_connections(Vec::new());
        assert_eq!(registry.wait_and_find_lagging(Instant::now()).await, None);
        let session =
            ProxySession { id: 7, address: String::new(), version: String::new(), create_revision: 1, lease: 1 };
        registry.set_connections(vec![ProxyConnection::new(session)]);
        registry.close();
        assert_eq!(registry.wait_and_find_lagging(Instant::now()).await, Some(7));
    }
}
