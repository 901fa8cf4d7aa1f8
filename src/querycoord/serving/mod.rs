//! The leader task that makes query nodes load and serve the required data, and release everything else. A *delegator*
//! (shard leader) serves one vchannel, and *routes* each sealed segment to the *worker* that holds it.
//!
//! - `report`, `node_data`: the data that nodes have; `target`: the data that they should have;
//! - `replica_nodes`: assigns nodes to replicas; `replacements`: which of two indexes of a field they get;
//! - `plan`: derives the next actions from these; `layout`: the balance policies; `explain`: describes a plan;
//! - `action`, `request`, `inherit`: actions and their RPCs; `sources`: reads segments from DataCoord's state;
//! - `node`: the query node client; `switch`: the fenced RPC that switches a delegator's target;
//! - `tracker`: pending actions; `load_queue`: the loads of one node; `recovery`: node replacement;
//! - `head_start`: holds loads back while the collections in use recover;
//! - `control_loop`: the main loop; `cache`: the state that it shares with RPC handlers.
//!
//! The data distribution is not replicated: each new leader polls it before deciding anything. Delegators and served
//! partitions are committed (`state/serving`), so a new leader can respond to proxies immediately.

mod action;
mod cache;
mod control_loop;
mod explain;
mod head_start;
mod inherit;
mod layout;
mod load_queue;
mod metrics;
mod node;
mod node_data;
mod plan;
mod recovery;
mod replacements;
mod replica_nodes;
mod report;
mod request;
mod seek;
pub mod sources;
mod switch;
mod target;
#[cfg(test)]
mod tests;
mod tracker;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use control_loop::StateCallback;
use parking_lot::Mutex;
use roost_cluster::call_error::CallError;
use roost_cluster::leader::clock::{Clock, SystemClock};
use roost_cluster::leader::{Leader, LeaderTask};
use roost_cluster::raft_node::{RaftNode, RaftNodeError};
use roost_config::{LiveConfig, SegmentPolicy};
use roost_milvus::nodes::milvus_channel::MilvusCluster;
use roost_milvus::nodes::proxy;
use roost_milvus::proxies::ProxyRegistry;
use roost_milvus::quota::load::NodeLoads;
use roost_state_machine::state::View;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tonic::async_trait;

use crate::wake::ExpectedRetries;

pub use action::Action;
pub use cache::ServingCache;
pub use control_loop::{CollectionHealth, ControlLoop, DataTransfer, live_nodes};
pub use metrics::ServingCounts;
pub use node::{QueryNodeError, connect};
pub use request::index_info;

/// For this long after its call has ended without an answer, or its leader's term, a load may still reach a delegator.
const LATE_LOAD_WINDOW: Duration = Duration::from_secs(300);
/// A quarter of the streams of one connection, so that a proxy's other calls always get through.
const HELD_SEARCHES_MAX: usize = 256;

/// The leader task that controls the query nodes, with the state that other calls read.
pub struct ServingTask {
    raft: Arc<dyn RaftNode>,
    clock: Arc<dyn Clock>,
    pub cache: Arc<ServingCache>,
    session_prefix: proxy::SessionPrefix,
    pub cluster: MilvusCluster,
    /// The prefix of all paths in the object store (Milvus: minio.rootPath).
    storage_root: String,
    pub(super) config: LiveConfig,
    proxies: Arc<ProxyRegistry>,
    node_loads: Arc<NodeLoads>,
    /// Permits for calls that wait for an idle collection.
    pub(super) held_searches: Semaphore,
    pub(super) expected_retries: ExpectedRetries,
    late_load_window: Duration,
    /// The channel to the control loop of the latest term.
    callbacks: Mutex<Option<mpsc::Sender<StateCallback>>>,
    pub(super) metrics: metrics::ServingMetrics,
}

impl ServingTask {
    /// `etcd_root` is Milvus' etcd.rootPath, and `storage_root` is minio.rootPath.
    pub fn new(
        raft: Arc<dyn RaftNode>,
        etcd_root: &str,
        cluster: &MilvusCluster,
        storage_root: &str,
        config: LiveConfig,
        proxies: Arc<ProxyRegistry>,
        node_loads: Arc<NodeLoads>,
    ) -> Arc<Self> {
        Arc::new(ServingTask {
            raft,
            clock: Arc::new(SystemClock::default()),
            cache: Arc::default(),
            session_prefix: proxy::SessionPrefix::new(etcd_root),
            cluster: cluster.clone(),
            storage_root: storage_root.to_owned(),
            config,
            proxies,
            node_loads,
            held_searches: Semaphore::new(HELD_SEARCHES_MAX),
            expected_retries: ExpectedRetries::default(),
            late_load_window: LATE_LOAD_WINDOW,
            callbacks: Mutex::default(),
            metrics: metrics::ServingMetrics::default(),
        })
    }

    pub(super) fn is_leader(&self) -> bool {
        self.raft.leadership().borrow().is_self
    }

    /// Returns the policy in use, and whether balancing is suspended.
    pub(super) fn balance_settings(&self, view: &View<'_>) -> io::Result<(SegmentPolicy, bool)> {
        let stored = view.balance()?;
        Ok((stored.policy.parse().unwrap_or(self.config.get().query.balancer), stored.suspended))
    }

    /// Runs a short function in the leader's loop, and returns its result.
    pub(super) async fn with_state<T: Send + 'static>(
        &self,
        callback: impl FnOnce(&mut ControlLoop<'_>) -> T + Send + 'static,
    ) -> Result<T, CallError> {
        let (sender, receiver) = oneshot::channel();
        let callbacks = self.callbacks.lock().clone().ok_or(RaftNodeError::NotLeader)?;
        let callback: StateCallback = Box::new(move |state| _ = sender.send(callback(state)));
        callbacks.send(callback).await.map_err(|_| RaftNodeError::NotLeader)?;
        Ok(receiver.await.map_err(|_| RaftNodeError::NotLeader)?)
    }
}

#[async_trait]
impl LeaderTask for ServingTask {
    fn name(&self) -> &'static str {
        "serving"
    }

    /// Starting at the election lets calls queue for the new loop instead of being rejected and retried.
    fn starts_at_election(&self) -> bool {
        true
    }

    async fn run(&self, leader: &Leader) {
        control_loop::run(self, leader).await;
    }
}
