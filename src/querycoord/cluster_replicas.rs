//! Makes the loaded collections follow the cluster's settings of replicas when these change. The applied settings are
//! committed, so a new leader does not undo what operators have done with single collections since.

use std::io;
use std::time::{Duration, Instant};

use roost_core::cluster::call_error::CallError;
use roost_core::cluster::leader::{Leader, LeaderTask};
use roost_core::config::LiveConfig;
use roost_core::error::Rejection;
use roost_core::state::{ClusterReplicas, Command, ServingCommand, View};

use super::groups::LOADS_AT_ONCE;
use crate::limits;

/// A new leader may just have applied a change of the settings that is not in force yet.
const FIRST_WAIT: Duration = Duration::from_secs(1);
/// Pause after a failure. A missing resource group may be created at any time.
const RETRY: Duration = Duration::from_secs(5);

pub(super) struct ReplicaSettingsTask {
    pub config: LiveConfig,
}

#[tonic::async_trait]
impl LeaderTask for ReplicaSettingsTask {
    fn name(&self) -> &'static str {
        "cluster replicas"
    }

    async fn run(&self, leader: &Leader) {
        let mut changes = self.config.changes();
        // What an earlier leader has committed must be applied here before it is compared.
        while leader.replica().read_barrier(Instant::now() + limits::QUERY_NODE_CALL_WAIT).await.is_err() {
            tokio::time::sleep(limits::SERVING_RETRY_MIN).await;
        }
        let mut pause = FIRST_WAIT;
        loop {
            let _ = tokio::time::timeout(pause, changes.changed()).await;
            let wanted = self.config.get().query.cluster_replicas();
            pause = limits::SERVING_ROUND;
            if let Err(error) = follow(leader, wanted).await {
                tracing::warn!(%error, "loaded collections do not follow query.replicas yet; retrying");
                pause = RETRY;
            }
        }
    }
}

async fn follow(leader: &Leader, wanted: ClusterReplicas) -> Result<(), CallError> {
    if ClusterReplicas::applied(leader.view()?.balance()?) == wanted {
        return Ok(());
    }
    let record = Command::Serving(ServingCommand::SetClusterReplicas(wanted.clone()));
    // Until then, loads do not record whether their requests have named a number.
    if leader.view()?.apply_version()? < record.min_apply_version() {
        return Err(Rejection::NotSupported { detail: "some members are not upgraded yet".to_owned() }.into());
    }
    if wanted.is_complete() {
        let forced = wanted.forced;
        let ids = leader.read(move |view| followers(view, forced)).await?;
        for some in ids.chunks(LOADS_AT_ONCE) {
            let settings = Some(wanted.settings.clone());
            let command = ServingCommand::ConfigureLoads { collections: some.to_vec(), settings };
            leader.propose(Command::Serving(command)).await?;
        }
        tracing::info!(collections = ids.len(), replicas = wanted.settings.replicas, "loads follow query.replicas");
    }
    leader.propose(record).await.map(drop)
}

/// Returns the loaded collections that follow the settings.
fn followers(view: &View<'_>, forced: bool) -> io::Result<Vec<i64>> {
    let loads = view.loads(None, usize::MAX)?.into_iter();
    Ok(loads.filter(|load| forced || !load.numbered).map(|load| load.collection_id).collect())
}
