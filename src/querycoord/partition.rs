//! Partitions that are created while their collection is loaded. Delegators skip the rows of a partition until they
//! have switched to a target that names it, so its creation is answered only after that.

use std::io;
use std::time::Instant;

use roost_core::cluster::call::Call;
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::metastore::reply;
use roost_core::cluster::replica;
use roost_core::pb::query::SyncNewCreatedPartitionRequest;
use roost_core::pb::store::WorkerRole;
use roost_core::rpc::handler::CallContext;
use roost_core::state::{Command, LoadCommand, LoadPartitions, LoadReply, Reply, View};

use super::{Progress, QueryCoord};
use crate::limits;

impl QueryCoord {
    /// Loads a partition of a loaded collection, and waits for it. Every proxy calls this after each CreatePartition.
    /// Must run on the leader.
    pub(super) async fn sync_partition(
        &self,
        asked: &CallContext<SyncNewCreatedPartitionRequest>,
    ) -> Result<(), CallError> {
        let SyncNewCreatedPartitionRequest { collection_id, partition_id, .. } = asked.message;
        let load = self.metastore.view(&asked.call).await?.load(collection_id)?;
        // The partition existed and was not loaded, or it was created under an older apply version.
        if let Some(load) = load.filter(|load| !load.holds(partition_id)) {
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
        self.wait_for_partition(&asked.call, collection_id, partition_id).await
    }

    /// Waits until no search is answered without this partition. Returns at once if it is not to be loaded. Must run on
    /// the leader, after it has applied the creation.
    pub async fn wait_for_partition(&self, call: &Call, collection: i64, partition: i64) -> Result<(), CallError> {
        let is_missed =
            || -> Result<bool, CallError> { Ok(searches_miss(&self.metastore.local_view()?, collection, partition)?) };
        let is_over = || !self.serving.leads() || !is_missed().unwrap_or(false);
        self.serving.board.wait(call.answer_by().min(Instant::now() + limits::SERVING_CHANGE_WAIT), is_over).await;
        if !is_missed()? {
            // A proxy may still know a delegator that lacks the partition.
            let unconfirmed = |proxy| CallError::unfinished(format!("proxy {proxy} has not confirmed it"), proxy);
            self.proxies.wait_processed(call.answer_by()).await.map(unconfirmed).map_or(Ok(()), Err)
        } else if self.serving.leads() {
            let detail = format!("partition {partition} exists, but cannot be searched yet");
            Err(CallError::unfinished(detail, partition))
        } else {
            // Not `NotLeader`, which would tell the caller that nothing was done.
            Err(CallError::Retry(replica::Error::Unknown("another node leads now".into())))
        }
    }
}

/// Whether a search may be answered without a partition that is to be loaded.
fn searches_miss(view: &View<'_>, collection_id: i64, partition_id: i64) -> io::Result<bool> {
    let Some(Progress { load, reached: Some(reached) }) = Progress::read(view, collection_id)? else {
        return Ok(false);
    };
    let Some(row) = view.collection_by_id(collection_id)? else { return Ok(false) };
    let is_covered = match reached.target_version {
        // A first load answers no search until it has all partitions that it waits for.
        0 => reached.waiting >= load.held(row.partitions),
        _ => reached.partitions.binary_search(&partition_id).is_ok(),
    };
    if is_covered || !load.holds(partition_id) || !view.has_partition(collection_id, partition_id)? {
        return Ok(false);
    }
    // Delegators run on streaming nodes, so without these no search is answered.
    Ok(view.workers()?.iter().any(|worker| worker.role() == WorkerRole::StreamingNode))
}
