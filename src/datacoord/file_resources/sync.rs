//! The leader's task. It knows nothing of earlier terms, so it first gives the list to every node.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use roost_core::cluster::leader::{Leader, LeaderTask};
use roost_core::nodes::file_resources::{receivers, send};
use roost_core::nodes::milvus_channel::MilvusCluster;
use roost_core::pb::internal::SyncFileResourceRequest;
use roost_core::pb::store::Worker;
use roost_core::process::backoff::Backoff;
use roost_core::state::{Event, file_resource};
use tokio::task::JoinSet;

use crate::{Finding, limits};

/// How long a node may take to fetch the files.
const FETCH_WAIT: Duration = Duration::from_secs(600);
/// Pause after a failure; doubles from the first to the second.
const RETRY_MIN: Duration = Duration::from_millis(200);
const RETRY_MAX: Duration = Duration::from_secs(3);
/// A node counts as a problem after it has failed for this long. One that starts or has ended fails for less.
const PROBLEM_AFTER: Duration = Duration::from_secs(20);

/// A node's server id, and the revision at which it registered.
type Life = (i64, i64);
/// Since when each node fails, and its last reason.
type Failures = Mutex<BTreeMap<Life, (Instant, String)>>;

/// Keeps the nodes' copies of file resources up to date.
pub(crate) struct ResourceSync {
    pub(super) cluster: MilvusCluster,
    failures: Arc<Failures>,
}

/// The nodes that have one version of the list, or are getting it. Dropping it ends the calls.
#[derive(Default)]
struct Round {
    list: Arc<SyncFileResourceRequest>,
    nodes: BTreeMap<Life, JoinSet<()>>,
}

/// The entry of one node among the failures. It leaves with the node's task.
struct Failure {
    all: Arc<Failures>,
    life: Life,
}

impl Drop for Failure {
    fn drop(&mut self) {
        self.all.lock().remove(&self.life);
    }
}

impl ResourceSync {
    pub(crate) fn new(cluster: MilvusCluster) -> Arc<Self> {
        Arc::new(ResourceSync { cluster, failures: Arc::default() })
    }

    /// Returns a finding if nodes keep failing to fetch the files.
    pub(crate) fn problem(&self) -> Option<Finding> {
        let failures = self.failures.lock();
        let mut lasting = failures.values().filter(|(since, _)| since.elapsed() >= PROBLEM_AFTER);
        let (_, reason) = lasting.next()?;
        Some(Finding::FileResourcesFail { nodes: 1 + lasting.count(), reason: reason.clone() })
    }

    /// Begins to send the present list to the nodes that lack it.
    fn follow(&self, leader: &Leader, round: &mut Round) -> io::Result<()> {
        let view = leader.view()?;
        let version = file_resource::version(view.as_ref())?;
        if version == 0 {
            return Ok(());
        }
        if version != round.list.version {
            *round = Round { list: Arc::new(file_resource::list(view.as_ref())?), nodes: BTreeMap::new() };
        }
        let mut live = BTreeSet::new();
        for node in receivers(view.as_ref())? {
            let life = (node.id, node.created_revision);
            live.insert(life);
            let failure = || Failure { all: self.failures.clone(), life };
            let sending = || JoinSet::from_iter([insist(self.cluster.clone(), node, round.list.clone(), failure())]);
            round.nodes.entry(life).or_insert_with(sending);
        }
        round.nodes.retain(|life, _| live.contains(life));
        Ok(())
    }
}

/// Returns when the node has the files.
async fn insist(cluster: MilvusCluster, node: Worker, list: Arc<SyncFileResourceRequest>, failure: Failure) {
    let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
    let began = Instant::now();
    while let Err(why) = send(&cluster, &node, &list, Instant::now() + FETCH_WAIT).await {
        if failure.all.lock().insert(failure.life, (began, why.clone())).is_none() {
            tracing::warn!(why, "a node lacks file resources; retrying");
        }
        tokio::time::sleep(backoff.pause()).await;
    }
}

#[tonic::async_trait]
impl LeaderTask for ResourceSync {
    fn name(&self) -> &'static str {
        "file resources"
    }

    async fn run(&self, leader: &Leader) {
        let mut changes = leader.changes();
        let mut round = Round::default();
        let concerns = |event: &Event| matches!(event, Event::FileResourcesChanged | Event::WorkerChanged { .. });
        loop {
            if let Err(error) = self.follow(leader, &mut round) {
                tracing::error!(%error, "could not read the file resources");
                tokio::time::sleep(limits::TASKS_RETRY).await;
                continue;
            }
            while !changes.next().await.may_include(concerns) {}
        }
    }
}
