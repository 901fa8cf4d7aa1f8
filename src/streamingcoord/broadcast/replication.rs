//! The cross-cluster replication configuration, behind two Milvus RPCs and one StreamingCoord RPC. Roost replicates no
//! data, so it accepts only configurations that remove the cluster from a replication topology.

use std::time::Duration;
use std::time::Instant;

use prost::Message;
use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_cluster::metastore::Metastore;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::common::{self, ConnectionParam, ReplicateConfiguration};
use roost_state_machine::pb::milvus::GetReplicateConfigurationResponse;
use roost_state_machine::state::streaming::broadcast::UpdateReplication;

/// How often a secondary cluster checks whether the expected configuration has arrived from its primary.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Reads and updates the replication configuration. Cheap to clone.
#[derive(Clone)]
pub struct ReplicationApi {
    pub metastore: Metastore,
    /// This cluster's id in replication configurations.
    pub cluster: String,
}

impl ReplicationApi {
    /// Updates the configuration. A secondary cluster waits until its primary has replicated the same configuration,
    /// after all earlier changes. `force_promote` skips the wait. Must run on the leader.
    pub async fn update(
        &self,
        call: &Call,
        configuration: Option<&ReplicateConfiguration>,
        force_promote: bool,
    ) -> Result<(), CallError> {
        let empty = ReplicateConfiguration::default();
        let config = configuration.or(force_promote.then_some(&empty));
        let config = config.ok_or_else(|| Rejection::invalid("config cannot be nil"))?;
        self.reject_topology(call, config).await?;
        if !force_promote && self.wait_for_primary(call, config).await? {
            return Ok(());
        }
        let configuration = config.encode_to_vec();
        let cluster_id = self.cluster.clone();
        self.metastore.propose(call, UpdateReplication { configuration, cluster_id, force_promote }).await?;
        Ok(())
    }

    /// Rejects any topology. Success would suggest a working standby, but Milvus' CDC would never be given a task.
    async fn reject_topology(&self, call: &Call, config: &ReplicateConfiguration) -> Result<(), CallError> {
        if config.cross_cluster_topology.is_empty() {
            return Ok(());
        }
        let view = self.metastore.view(call).await?;
        let rejection = view.broadcasts().validate_replicate_config(config, &self.cluster)?;
        let detail = "Roost does not support replication between clusters (CDC), as primary or as secondary".to_owned();
        Err(rejection.unwrap_or(Rejection::Unimplemented { detail }).into())
    }

    /// Waits until the primary has replicated `config`. Returns false if this cluster is not a secondary.
    async fn wait_for_primary(&self, call: &Call, config: &ReplicateConfiguration) -> Result<bool, CallError> {
        let mut was_secondary = false;
        loop {
            let (row, rejection) = {
                let view = self.metastore.view(call).await?;
                let broadcasts = view.broadcasts();
                (broadcasts.replication()?, broadcasts.validate_replicate_config(config, &self.cluster)?)
            };
            let Some(row) = row else { return Ok(false) };
            if row.decode_config()? == *config {
                return Ok(row.secondary || was_secondary);
            }
            if !row.secondary {
                return Ok(false);
            }
            if let Some(rejection) = rejection {
                return Err(rejection.into());
            }
            was_secondary = true;
            if Instant::now() + POLL_INTERVAL >= call.deadline {
                let detail = "the configuration has not come from the primary cluster yet".to_owned();
                return Err(Rejection::Unavailable { detail }.into());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the configuration after a read barrier, without the tokens that grant access to the other clusters.
    pub async fn get(&self, call: &Call) -> Result<GetReplicateConfigurationResponse, CallError> {
        let row = {
            let view = self.metastore.view(call).await?;
            view.broadcasts().replication()?
        };
        let configuration = row.map(|row| row.decode_config()).transpose()?.map(without_tokens);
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
