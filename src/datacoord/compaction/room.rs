//! Limits the size of the segments that a user's merge makes, by the memory and the number of the nodes.

use futures::future::join_all;
use roost_core::cluster::call::Call;
use roost_core::cluster::call_error::CallError;
use roost_core::pb::store::{Worker, WorkerRole};
use roost_core::state::View;

use super::policy::manual::Room;
use crate::DataCoord;

impl DataCoord {
    /// Asks the nodes for their memory. Without an answer of both kinds, no segment gets larger than a full one.
    pub(super) async fn room(&self, call: &Call, collection_id: i64) -> Result<Room, CallError> {
        let read = move |view: &View<'_>| {
            let shards = view.collection_by_id(collection_id)?.map_or(1, |row| row.vchannels.len());
            let replicas = view.load(collection_id)?.map_or(1, |load| load.replicas.len());
            Ok((view.workers()?, shards.saturating_mul(replicas).max(1)))
        };
        let (workers, copies) = self.metastore.list(call, read).await?;
        let (of_queries, of_data) =
            tokio::join!(self.memories(&workers, WorkerRole::QueryNode), self.memories(&workers, WorkerRole::DataNode));
        let settings = self.config.get().compaction;
        let bytes =
            part(&of_queries, settings.query_node_memory_factor).min(part(&of_data, settings.data_node_memory_factor));
        Ok(Room { bytes, nodes: (of_queries.len() / copies) as u64 })
    }

    /// Returns the memory of each node that answers. The query node inside a streaming node loads no segments.
    async fn memories(&self, workers: &[Worker], role: WorkerRole) -> Vec<u64> {
        let is_streaming = |id| workers.iter().any(|other| other.id == id && other.role() == WorkerRole::StreamingNode);
        let is_meant =
            |worker: &&Worker| worker.role() == role && (role == WorkerRole::DataNode || !is_streaming(worker.id));
        let asked: Vec<_> =
            workers.iter().filter(is_meant).map(|worker| self.operations.worker_infos(worker)).collect();
        let reports = join_all(asked).await;
        let memories = reports.iter().filter_map(|report| report["hardware_infos"]["memory"].as_u64());
        memories.filter(|memory| *memory > 0).collect()
    }
}

/// Returns how much of the smallest memory a segment may take.
fn part(memories: &[u64], factor: f64) -> u64 {
    (memories.iter().min().copied().unwrap_or(0) as f64 / factor.max(1.0)) as u64
}
