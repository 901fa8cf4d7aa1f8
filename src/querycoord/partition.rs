//! Partitions that are created while their collection is loaded.

use std::time::Instant;

use roost_core::cluster::call_error::CallError;
use roost_core::cluster::metastore::reply;
use roost_core::error::Rejection;
use roost_core::limits;
use roost_core::pb::query::SyncNewCreatedPartitionRequest;
use roost_core::rpc::handler::CallContext;
use roost_core::state::{Command, LoadCommand, LoadPartitions, LoadReply, Reply, View};

use super::QueryCoord;

impl QueryCoord {
    /// Returns when a new partition can be searched. Every proxy calls this after each CreatePartition. Returns at once
    /// if the collection is not loaded. Must run on the leader.
    pub(super) async fn sync_partition(
        &self,
        asked: &CallContext<SyncNewCreatedPartitionRequest>,
    ) -> Result<(), CallError> {
        let SyncNewCreatedPartitionRequest { collection_id, partition_id, .. } = asked.message;
        let (load, has_nodes) = {
            let view = self.metastore.view(&asked.call).await?;
            let view = View::new(view.as_ref());
            (view.load(collection_id)?, view.streaming()?.ever_enabled)
        };
        let Some(load) = load else { return Ok(()) };
        if !load.holds(partition_id) {
            // If only some partitions are loaded, Milvus 2.6 nevertheless loads new ones.
            let command = LoadPartitions {
                collection_id,
                partitions: vec![partition_id],
                fields: load.fields,
                replicas: load.replicas.into_iter().map(|replica| replica.resource_group).collect(),
                ts: self.metastore.timestamp(&asked.call).await?,
            };
            let done = reply!(Reply::Load(LoadReply::Loaded { .. }) => ());
            self.metastore.propose(&asked.call, Command::Load(LoadCommand::Partitions(command)), done).await?;
        }
        if !has_nodes {
            return Ok(());
        }
        let until = asked.call.deadline.min(Instant::now() + limits::SERVING_CHANGE_WAIT);
        let is_read = || {
            let found = self.metastore.now().and_then(|view| {
                let view = View::new(view.as_ref());
                let is_gone = view.load(collection_id)?.is_none();
                Ok(is_gone || view.serving(collection_id)?.partitions.binary_search(&partition_id).is_ok())
            });
            found.unwrap_or(false)
        };
        match self.serving.board.wait(until, is_read).await {
            true => Ok(()),
            false => {
                let detail = format!("partition {partition_id} cannot be searched yet");
                Err(Rejection::Unavailable { detail }.into())
            }
        }
    }
}
