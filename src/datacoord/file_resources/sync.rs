//! The leader task that pushes the file resource list to the nodes. It keeps no state across terms, so a new leader
//! first sends the list to every node.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use roost_cluster::leader::{Leader, LeaderTask};
use roost_milvus::nodes::file_resources::{sync_node, target_nodes};
use roost_milvus::nodes::milvus_channel::MilvusCluster;
use roost_platform::process::backoff::Backoff;
use roost_state_machine::pb::internal::SyncFileResourceRequest;
use roost_state_machine::pb::store::Worker;
use roost_state_machine::state::Event;
use roost_state_machine::state::catalog::file_resource;
use tokio::task::JoinSet;

use crate::{DataCoordFinding, limits};

/// How long a node may take to fetch the files.
const FETCH_TIMEOUT: Duration = Duration::from_secs(600);
/// Bounds of the exponential backoff after a failure.
const RETRY_MIN: Duration = Duration::from_millis(200);
const RETRY_MAX: Duration = Duration::from_secs(3);
/// A node is reported once it has been failing for this long. A starting or exited node fails only briefly.
const REPORT_AFTER: Duration = Duration::from_secs(20);

/// A node's server id, and the etcd revision at which it registered.
type NodeSession = (i64, i64);
/// For each failing node, when the failures began and the last error.
type Failures = Mutex<BTreeMap<NodeSession, (Instant, String)>>;

/// Keeps the nodes' copies of file resources up to date.
pub(crate) struct ResourceSync {
    pub(super) cluster: MilvusCluster,
    failures: Arc<Failures>,
}

/// The per-node tasks that send one version of the list. Dropping the round cancels them.
#[derive(Default)]
struct SyncRound {
    list: Arc<SyncFileResourceRequest>,
    nodes: BTreeMap<NodeSession, JoinSet<()>>,
}

/// Removes a node's entry from [`Failures`] when its send task ends.
struct FailureGuard {
    failures: Arc<Failures>,
    session: NodeSession,
}

impl Drop for FailureGuard {
    fn drop(&mut self) {
        self.failures.lock().remove(&self.session);
    }
}

impl ResourceSync {
    pub(crate) fn new(cluster: MilvusCluster) -> Arc<Self> {
        Arc::new(ResourceSync { cluster, failures: Arc::default() })
    }

    /// Returns a health finding if nodes keep failing to fetch the files.
    pub(crate) fn problem(&self) -> Option<DataCoordFinding> {
        let failures = self.failures.lock();
        let mut persistent = failures.values().filter(|(since, _)| since.elapsed() >= REPORT_AFTER);
        let (_, reason) = persistent.next()?;
        Some(DataCoordFinding::ResourceSyncFailing { nodes: 1 + persistent.count(), reason: reason.clone() })
    }

    /// Starts sending the current list to the nodes that lack it.
    fn reconcile(&self, leader: &Leader, round: &mut SyncRound) -> io::Result<()> {
        let view = leader.view()?;
        let version = file_resource::version(view.as_ref())?;
        if version == 0 {
            return Ok(());
        }
        if version != round.list.version {
            *round = SyncRound { list: Arc::new(file_resource::list(view.as_ref())?), nodes: BTreeMap::new() };
        }
        let mut live = BTreeSet::new();
        for node in target_nodes(view.as_ref())? {
            let session = (node.id, node.created_revision);
            live.insert(session);
            let guard = || FailureGuard { failures: self.failures.clone(), session };
            let spawn =
                || JoinSet::from_iter([send_with_retry(self.cluster.clone(), node, round.list.clone(), guard())]);
            round.nodes.entry(session).or_insert_with(spawn);
        }
        round.nodes.retain(|session, _| live.contains(session));
        Ok(())
    }
}

/// Returns when the node has the files.
async fn send_with_retry(
    cluster: MilvusCluster,
    node: Worker,
    list: Arc<SyncFileResourceRequest>,
    guard: FailureGuard,
) {
    let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
    let started = Instant::now();
    while let Err(reason) = sync_node(&cluster, &node, &list, Instant::now() + FETCH_TIMEOUT).await {
        if guard.failures.lock().insert(guard.session, (started, reason.clone())).is_none() {
            tracing::warn!(reason, "a node lacks file resources; retrying");
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

#[tonic::async_trait]
impl LeaderTask for ResourceSync {
    fn name(&self) -> &'static str {
        "file resources"
    }

    async fn run(&self, leader: &Leader) {
        let mut changes = leader.changes();
        let mut round = SyncRound::default();
        let is_relevant = |event: &Event| matches!(event, Event::FileResourcesChanged | Event::WorkerChanged { .. });
        loop {
            if let Err(error) = self.reconcile(leader, &mut round) {
                tracing::error!(%error, "could not read the file resources");
                tokio::time::sleep(limits::TASK_RETRY_DELAY).await;
                continue;
            }
            while !changes.next().await.may_include(is_relevant) {}
        }
    }
}
