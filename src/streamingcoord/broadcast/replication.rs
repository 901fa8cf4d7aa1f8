//! The configuration of replication between clusters. It serves two calls of Milvus and one of StreamingCoord.
//! Roost replicates no data. It accepts the configurations by which a cluster leaves a topology, and no others.

use std::time::Instant;

use prost::Message;
use roost_core::cluster::call::Call;
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::metastore::{Metastore, reply};
use roost_core::error::Rejection;
use roost_core::pb::common::{self, ConnectionParam, ReplicateConfiguration};
use roost_core::pb::milvus::GetReplicateConfigurationResponse;
use roost_core::state::broadcast::UpdateReplication;
use roost_core::state::{BroadcastCommand, BroadcastReply, Command, Reply};

use std::time::Duration;

/// How often a secondary cluster checks whether the expected configuration has arrived from its primary.
const REPLICATION_LOOK: Duration = Duration::from_millis(100);

/// Reads and updates the replication configuration. Cheap to clone.
#[derive(Clone)]
pub struct Replication {
    pub metastore: Metastore,
    /// The name of this cluster in configurations.
    pub cluster: String,
}

impl Replication {
    /// Updates the configuration. A secondary cluster waits until its primary has replicated the same configuration,
    /// after all earlier changes. `force_promote` skips the wait. Must run on the leader.
    pub async fn update(
        &self,
        call: &Call,
        configuration: Option<&ReplicateConfiguration>,
        force_promote: bool,
    ) -> Result<(), CallError> {
        let nothing = ReplicateConfiguration::default();
        let asked = configuration.or(force_promote.then_some(&nothing));
        let asked = asked.ok_or_else(|| Rejection::invalid("config cannot be nil"))?;
        self.refuse_topology(call, asked).await?;
        if !force_promote && self.comes_from_elsewhere(call, asked).await? {
            return Ok(());
        }
        let (configuration, cluster_id) = (asked.encode_to_vec(), self.cluster.clone());
        let command = BroadcastCommand::Replicate(UpdateReplication { configuration, cluster_id, force_promote });
        let done = reply!(Reply::Broadcast(BroadcastReply::Replicated { .. }) => ());
        self.metastore.propose(call, Command::Broadcast(command), done).await
    }

    /// An operator who gets a success believes in a standby, but Milvus' CDC would never be given its work.
    async fn refuse_topology(&self, call: &Call, asked: &ReplicateConfiguration) -> Result<(), CallError> {
        if asked.cross_cluster_topology.is_empty() {
            return Ok(());
        }
        let view = self.metastore.view(call).await?;
        let objection = view.broadcasts().objection(asked, &self.cluster)?;
        let detail = "Roost does not support replication between clusters (CDC), as primary or as secondary".to_owned();
        Err(objection.unwrap_or(Rejection::Unimplemented { detail }).into())
    }

    /// Returns false if this cluster is not a secondary, so that its configuration is set here.
    async fn comes_from_elsewhere(&self, call: &Call, asked: &ReplicateConfiguration) -> Result<bool, CallError> {
        let mut was_copy = false;
        loop {
            let (row, objection) = {
                let view = self.metastore.view(call).await?;
                let broadcasts = view.broadcasts();
                (broadcasts.replication()?, broadcasts.objection(asked, &self.cluster)?)
            };
            let Some(row) = row else { return Ok(false) };
            if row.decoded()? == *asked {
                return Ok(row.secondary || was_copy);
            }
            if !row.secondary {
                return Ok(false);
            }
            if let Some(objection) = objection {
                return Err(objection.into());
            }
            was_copy = true;
            if Instant::now() + REPLICATION_LOOK >= call.deadline {
                let detail = "the configuration has not come from the primary cluster yet".to_owned();
                return Err(Rejection::Unavailable { detail }.into());
            }
            tokio::time::sleep(REPLICATION_LOOK).await;
        }
    }

    /// Reads behind a read barrier. Leaves out the tokens, which grant access to the other clusters.
    pub async fn show(&self, call: &Call) -> Result<GetReplicateConfigurationResponse, CallError> {
        let row = {
            let view = self.metastore.view(call).await?;
            view.broadcasts().replication()?
        };
        let configuration = row.map(|row| row.decoded()).transpose()?.map(without_tokens);
        Ok(GetReplicateConfigurationResponse { status: Some(common::Status::default()), configuration })
    }
}

fn without_tokens(mut configuration: ReplicateConfiguration) -> ReplicateConfiguration {
    for cluster in &mut configuration.clusters {
        cluster.connection_param = cluster
            .connection_param
            .take()
            .map(|ConnectionParam { uri, .. }| ConnectionParam { uri, token: String::new() });
    }
    configuration
}
