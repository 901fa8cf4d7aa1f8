//! Applies changes of the cluster-level replica settings to loaded collections. The applied settings are committed, so
//! that a new leader does not reapply them and undo later per-collection changes by operators.

use std::io;
use std::time::{Duration, Instant};

use roost_cluster::call_error::CallError;
use roost_cluster::leader::{Leader, LeaderTask};
use roost_config::LiveConfig;
use roost_state_machine::state::serving::{ConfigureLoads, SetClusterReplicas};
use roost_state_machine::state::{ClusterReplicas, View};

use super::groups::LOAD_BATCH_SIZE;
use crate::limits;

/// Delay before the first check: a new leader may just have applied a settings change that is not in effect yet.
const INITIAL_DELAY: Duration = Duration::from_secs(1);
/// Failures are retried, because a missing resource group may be created at any time.
const RETRY_DELAY: Duration = Duration::from_secs(5);

pub(super) struct ReplicaSettingsTask {
    pub config: LiveConfig,
}

#[tonic::async_trait]
impl LeaderTask for ReplicaSettingsTask {
    fn name(&self) -> &'static str {
        "cluster replicas"
    }

    async fn run(&self, leader: &Leader) {
        let mut changes = self.config.subscribe();
        // Apply everything that earlier leaders committed before comparing the settings.
        while leader.raft().read_barrier(Instant::now() + limits::QUERY_RPC_TIMEOUT).await.is_err() {
            tokio::time::sleep(limits::SERVING_RETRY_MIN).await;
        }
        let mut delay = INITIAL_DELAY;
        loop {
            let _ = tokio::time::timeout(delay, changes.changed()).await;
            let desired = self.config.get().query.cluster_replicas();
            delay = limits::FULL_CHECK_INTERVAL;
            if let Err(error) = reconcile(leader, desired).await {
                tracing::warn!(%error, "loaded collections do not follow query.replicas yet; retrying");
                delay = RETRY_DELAY;
            }
        }
    }
}

async fn reconcile(leader: &Leader, desired: ClusterReplicas) -> Result<(), CallError> {
    if ClusterReplicas::from_row(leader.view()?.balance()?) == desired {
        return Ok(());
    }
    if desired.is_complete() {
        let forced = desired.forced;
        let ids = leader.read(move |view| affected_collections(view, forced)).await?;
        for batch in ids.chunks(LOAD_BATCH_SIZE) {
            let settings = Some(desired.settings.clone());
            leader.propose(ConfigureLoads { collections: batch.to_vec(), settings }).await?;
        }
        tracing::info!(collections = ids.len(), replicas = desired.settings.replicas, "loads follow query.replicas");
    }
    leader.propose(SetClusterReplicas { config: desired }).await.map(drop)
}

/// Returns the loaded collections without an explicit replica count (`numbered`), or all of them if `forced`.
fn affected_collections(view: &View<'_>, forced: bool) -> io::Result<Vec<i64>> {
    let loads = view.loads(None, usize::MAX)?.into_iter();
    Ok(loads.filter(|load| forced || !load.numbered).map(|load| load.collection_id).collect())
}
