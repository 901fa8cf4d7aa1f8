//! Handles partitions created while their collection is loaded. Delegators skip a partition's rows until they have
//! switched to a target that includes it, so the creation is acknowledged only after that switch.

use std::io;
use std::time::Instant;

use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_cluster::raft_node::RaftNodeError;
use roost_cluster::rpc::handler::CallContext;
use roost_state_machine::pb::query::SyncNewCreatedPartitionRequest;
use roost_state_machine::pb::store::WorkerRole;
use roost_state_machine::state::{LoadPartitions, View};

use super::{LoadProgress, QueryCoord};
use crate::limits;

impl QueryCoord {
    /// Loads a partition of a loaded collection, and waits for it. Every proxy calls this after each CreatePartition.
    /// Must run on the leader.
    pub(super) async fn sync_partition(
        &self,
        request: &CallContext<SyncNewCreatedPartitionRequest>,
    ) -> Result<(), CallError> {
        let SyncNewCreatedPartitionRequest { collection_id, partition_id, .. } = request.message;
        let load = self.metastore.view(&request.call).await?.load(collection_id)?;
        // The load may lack a partition that already existed, or that was created before the cluster was upgraded.
        if let Some(load) = load.filter(|load| !load.includes(partition_id)) {
            let command = LoadPartitions {
                collection_id,
                partitions: vec![partition_id],
                fields: load.fields,
                replicas: load.replicas.into_iter().map(|replica| replica.resource_group).collect(),
                ts: self.metastore.timestamp(&request.call).await?,
            };
            self.metastore.propose(&request.call, command).await?;
        }
        self.wait_for_partition(&request.call, collection_id, partition_id).await
    }

    /// Waits until every search covers this partition. Returns immediately if the partition is not part of the load.
    /// Must run on the leader, after the creation has been applied.
    pub async fn wait_for_partition(&self, call: &Call, collection: i64, partition: i64) -> Result<(), CallError> {
        let may_miss = || -> Result<bool, CallError> {
            Ok(may_miss_partition(&self.metastore.local_view()?, collection, partition)?)
        };
        let is_done = || !self.serving.is_leader() || !may_miss().unwrap_or(false);
        self.serving
            .cache
            .wait(call.reply_deadline().min(Instant::now() + limits::SERVING_CHANGE_TIMEOUT), is_done)
            .await;
        if !may_miss()? {
            // Proxies may have cached a delegator that lacks the partition. The wait returns any lagging proxy.
            let unconfirmed = |proxy| CallError::unfinished(format!("proxy {proxy} has not confirmed it"), proxy);
            self.proxies.wait_and_find_lagging(call.reply_deadline()).await.map(unconfirmed).map_or(Ok(()), Err)
        } else if self.serving.is_leader() {
            let detail = format!("partition {partition} exists, but cannot be searched yet");
            Err(CallError::unfinished(detail, partition))
        } else {
            // Not `NotLeader`, which would tell the caller that nothing was done.
            Err(CallError::Retry(RaftNodeError::Unknown("another node leads now".into())))
        }
    }
}

/// Whether a search could succeed while skipping a partition that should be loaded.
fn may_miss_partition(view: &View<'_>, collection_id: i64, partition_id: i64) -> io::Result<bool> {
    let Some(LoadProgress { load, serving: Some(serving) }) = LoadProgress::read(view, collection_id)? else {
        return Ok(false);
    };
    let Some(row) = view.collection_by_id(collection_id)? else { return Ok(false) };
    let is_covered = match serving.target_version {
        // An initial load serves no searches until all of its pending partitions are loaded.
        0 => serving.waiting >= load.loaded_count(row.partitions),
        _ => serving.partitions.binary_search(&partition_id).is_ok(),
    };
    if is_covered || !load.includes(partition_id) || !view.has_partition(collection_id, partition_id)? {
        return Ok(false);
    }
    // Delegators run on streaming nodes, so no search can succeed without one.
    Ok(view.workers()?.iter().any(|worker| worker.role() == WorkerRole::StreamingNode))
}
