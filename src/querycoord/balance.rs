//! Manual balancing: operator requests that move segments and vchannels off a query node, within their replica.

use roost_cluster::call_error::CallError;
use roost_cluster::raft_node::RaftNodeError;
use roost_cluster::rpc::handler::CallContext;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::{milvus, query};

use super::release::wait_deadline;
use super::serving::DataTransfer;
use super::{LoadProgress, QueryCoord};

impl QueryCoord {
    /// Moves segments for a client, which identifies the collection by name.
    pub async fn load_balance(&self, request: &CallContext<milvus::LoadBalanceRequest>) -> Result<(), CallError> {
        let message = &request.message;
        let row = self.collection(request, &message.db_name, &message.collection_name).await?;
        let by_id = query::LoadBalanceRequest {
            source_node_i_ds: vec![message.src_node_id],
            dst_node_i_ds: message.dst_node_i_ds.clone(),
            sealed_segment_i_ds: message.sealed_segment_i_ds.clone(),
            collection_id: row.id,
            ..query::LoadBalanceRequest::default()
        };
        self.load_balance_by_id(&request.with_message(by_id)).await
    }

    pub(super) async fn load_balance_by_id(
        &self,
        request: &CallContext<query::LoadBalanceRequest>,
    ) -> Result<(), CallError> {
        let query::LoadBalanceRequest { source_node_i_ds, dst_node_i_ds, sealed_segment_i_ds, collection_id, .. } =
            &request.message;
        let collection = *collection_id;
        let &[source] = source_node_i_ds.as_slice() else {
            let expected = "only 1 source node".to_owned();
            let count = source_node_i_ds.len();
            let actual = format!("{count} source nodes");
            return Err(Rejection::ParameterUnexpected { expected, actual, detail: String::new() }.into());
        };
        let progress = LoadProgress::read(&self.metastore.view(&request.call).await?, collection)?;
        if progress.is_none_or(|progress| progress.percent() < 100) {
            return Err(Rejection::CollectionNotFullyLoaded { collection }.into());
        }
        let get_replicas = milvus::GetReplicasRequest { collection_id: collection, ..Default::default() };
        let replicas = self.replicas(&request.with_message(get_replicas)).await?.replicas;
        let Some(replica) = replicas.into_iter().find(|replica| replica.node_ids.contains(&source)) else {
            let detail = format!("source node not found in any replica of collection {collection}");
            return Err(Rejection::NodeNotFound { node: source }.context(detail).into());
        };
        if let Some(outsider) = dst_node_i_ds.iter().find(|node| !replica.node_ids.contains(node)) {
            let detail = "destination node not found in the same replica";
            return Err(Rejection::NodeNotFound { node: *outsider }.context(detail).into());
        }
        self.ensure_ready().await?;
        let cache = &self.serving.cache;
        let on_source: Vec<i64> = cache.dist(collection).segments_on(source).collect();
        if let Some(missing) = sealed_segment_i_ds.iter().find(|id| on_source.binary_search(id).is_err()) {
            return Err(not_on_source(*missing));
        }
        let mut segments = if sealed_segment_i_ds.is_empty() { on_source } else { sealed_segment_i_ds.clone() };
        let targets = dst_node_i_ds.clone();
        let channels = Vec::new();
        self.start_transfers(vec![DataTransfer { collection, source, targets, segments: segments.clone(), channels }])
            .await?;
        let all_moved = || {
            let dist = cache.dist(collection);
            segments.retain(|segment| dist.position(*segment, source).is_some());
            segments.is_empty()
        };
        if cache.wait(wait_deadline(&request.call, None), all_moved).await {
            return self.ensure_ready().await;
        }
        let reason = cache.last_error(collection).unwrap_or_else(|| "the moves continue".to_owned());
        let detail = format!("{} segments are still on node {source}: {reason}", segments.len());
        Err(Rejection::OutcomeUnknown { detail }.into())
    }

    /// Handles TransferSegment. Does not wait for the moves to finish.
    pub(super) async fn move_segments(
        &self,
        request: &CallContext<query::TransferSegmentRequest>,
    ) -> Result<(), CallError> {
        let message = &request.message;
        let target = (!message.to_all_nodes).then_some(message.target_node_id);
        let mut transfers = self.transfers_from(request, message.source_node_id, target, message.copy_mode).await?;
        for transfer in &mut transfers {
            transfer.channels.clear();
            transfer.segments.retain(|id| message.transfer_all || *id == message.segment_id);
        }
        if self.start_transfers(transfers).await? || message.transfer_all {
            Ok(())
        } else {
            Err(not_on_source(message.segment_id))
        }
    }

    /// Handles TransferChannel. Does not wait for the moves to finish.
    pub(super) async fn move_channels(
        &self,
        request: &CallContext<query::TransferChannelRequest>,
    ) -> Result<(), CallError> {
        let message = &request.message;
        let target = (!message.to_all_nodes).then_some(message.target_node_id);
        let mut transfers = self.transfers_from(request, message.source_node_id, target, message.copy_mode).await?;
        for transfer in &mut transfers {
            transfer.segments.clear();
            transfer.channels.retain(|name| message.transfer_all || *name == message.channel_name);
        }
        if self.start_transfers(transfers).await? || message.transfer_all {
            return Ok(());
        }
        let missing = Rejection::ChannelNotFound { channel: message.channel_name.clone() };
        Err(missing.context("channel not found in source node").into())
    }

    /// Builds one transfer per collection, covering all data on the `source` node.
    async fn transfers_from<T>(
        &self,
        request: &CallContext<T>,
        source: i64,
        target: Option<i64>,
        copy_mode: bool,
    ) -> Result<Vec<DataTransfer>, CallError> {
        let nodes = self.live_nodes(request).await?;
        for (node, role) in [(source, "source")].into_iter().chain(target.map(|node| (node, "target"))) {
            if !nodes.iter().any(|worker| worker.id == node && !worker.stopping) {
                return Err(Rejection::NodeNotAvailable { node }.context(format!("the {role} node is invalid")).into());
            }
        }
        if copy_mode {
            return Err(Rejection::invalid("copy_mode must be false: a replica has one copy of its data").into());
        }
        self.ensure_ready().await?;
        let cache = &self.serving.cache;
        let transfer = |collection| {
            let dist = cache.dist(collection);
            let targets = target.into_iter().collect();
            let segments = dist.segments_on(source).collect();
            let channels = dist.channels_on(source).collect();
            DataTransfer { collection, source, targets, segments, channels }
        };
        Ok(cache.collections().into_iter().filter(|id| cache.target(*id).is_some()).map(transfer).collect())
    }

    /// Starts the non-empty transfers. Returns whether there were any.
    async fn start_transfers(&self, mut transfers: Vec<DataTransfer>) -> Result<bool, CallError> {
        transfers.retain(|transfer| !transfer.segments.is_empty() || !transfer.channels.is_empty());
        let has_work = !transfers.is_empty();
        self.serving.with_state(move |state| state.transfer(transfers)).await?.map(|()| has_work)
    }

    /// Fails with the retryable `NotLeader` unless this node is the leader and has checked every collection once.
    async fn ensure_ready(&self) -> Result<(), CallError> {
        if self.serving.with_state(|state| state.first_round_done).await? {
            Ok(())
        } else {
            Err(RaftNodeError::NotLeader.into())
        }
    }
}

fn not_on_source(segment: i64) -> CallError {
    Rejection::SegmentNotFound { segment }.context("segment not found in source node").into()
}
