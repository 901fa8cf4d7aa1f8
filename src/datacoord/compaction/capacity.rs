//! Limits the output segment size of a manual merge, based on the nodes' memory and count.

use futures::future::join_all;
use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_state_machine::pb::store::{Worker, WorkerRole};
use roost_state_machine::state::View;

use super::policy::manual::NodeCapacity;
use crate::DataCoord;

impl DataCoord {
    /// Queries the nodes' memory. Unless a query node and a data node respond, the configured segment size applies.
    pub(super) async fn node_capacity(&self, call: &Call, collection_id: i64) -> Result<NodeCapacity, CallError> {
        let read = move |view: &View<'_>| {
            let shards = view.collection_by_id(collection_id)?.map_or(1, |row| row.vchannels.len());
            let replicas = view.load(collection_id)?.map_or(1, |load| load.replicas.len());
            Ok((view.workers()?, shards.saturating_mul(replicas).max(1)))
        };
        let (workers, shard_replicas) = self.metastore.list(call, read).await?;
        let (query_memory, data_memory) = tokio::join!(
            self.memory_sizes(&workers, WorkerRole::QueryNode),
            self.memory_sizes(&workers, WorkerRole::DataNode)
        );
        let settings = self.config.get().compaction;
        let bytes = size_limit(&query_memory, settings.query_node_memory_factor)
            .min(size_limit(&data_memory, settings.data_node_memory_factor));
        Ok(NodeCapacity { segment_bytes: bytes, query_nodes: (query_memory.len() / shard_replicas) as u64 })
    }

    /// Returns each responding node's memory. Skips query nodes embedded in streaming nodes, which load no segments.
    async fn memory_sizes(&self, workers: &[Worker], role: WorkerRole) -> Vec<u64> {
        let is_streaming = |id| workers.iter().any(|other| other.id == id && other.role() == WorkerRole::StreamingNode);
        let is_selected =
            |worker: &&Worker| worker.role() == role && (role == WorkerRole::DataNode || !is_streaming(worker.id));
        let requests: Vec<_> =
            workers.iter().filter(is_selected).map(|worker| self.system.worker_infos(worker)).collect();
        let reports = join_all(requests).await;
        let memory_sizes = reports.iter().filter_map(|report| report["hardware_infos"]["memory"].as_u64());
        memory_sizes.filter(|memory| *memory > 0).collect()
    }
}

/// Returns the largest segment size that the node with the least memory allows.
fn size_limit(memory_sizes: &[u64], factor: f64) -> u64 {
    (memory_sizes.iter().min().copied().unwrap_or(0) as f64 / factor.max(1.0)) as u64
}
