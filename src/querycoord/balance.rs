//! The operators' requests to move segments and vchannels off a query node, within their replica.

use roost_core::cluster::call_error::CallError;
use roost_core::cluster::replica;
use roost_core::error::Rejection;
use roost_core::pb::{milvus, query};
use roost_core::rpc::handler::CallContext;

use super::release::until;
use super::serving::Transfer;
use super::{Progress, QueryCoord};

impl QueryCoord {
    /// Moves segments for a client, which identifies the collection by name.
    pub async fn load_balance(&self, asked: &CallContext<milvus::LoadBalanceRequest>) -> Result<(), CallError> {
        let request = &asked.message;
        let row = self.collection(asked, &request.db_name, &request.collection_name).await?;
        let by_id = query::LoadBalanceRequest {
            source_node_i_ds: vec![request.src_node_id],
            dst_node_i_ds: request.dst_node_i_ds.clone(),
            sealed_segment_i_ds: request.sealed_segment_i_ds.clone(),
            collection_id: row.id,
            ..query::LoadBalanceRequest::default()
        };
        self.load_balance_by_id(&asked.about(by_id)).await
    }

    pub(super) async fn load_balance_by_id(
        &self,
        asked: &CallContext<query::LoadBalanceRequest>,
    ) -> Result<(), CallError> {
        let query::LoadBalanceRequest { source_node_i_ds, dst_node_i_ds, sealed_segment_i_ds, collection_id, .. } =
            &asked.message;
        let collection = *collection_id;
        let &[source] = source_node_i_ds.as_slice() else {
            let (expected, count) = ("only 1 source node".to_owned(), source_node_i_ds.len());
            let actual = format!("{count} source nodes");
            return Err(Rejection::ParameterUnexpected { expected, actual, detail: String::new() }.into());
        };
        let progress = Progress::read(&self.metastore.view(&asked.call).await?, collection)?;
        if progress.is_none_or(|progress| progress.collection() < 100) {
            return Err(Rejection::CollectionNotFullyLoaded { collection }.into());
        }
        let of_collection = milvus::GetReplicasRequest { collection_id: collection, ..Default::default() };
        let replicas = self.replicas(&asked.about(of_collection)).await?.replicas;
        let Some(replica) = replicas.into_iter().find(|replica| replica.node_ids.contains(&source)) else {
            let detail = format!("source node not found in any replica of collection {collection}");
            return Err(Rejection::NodeNotFound { node: source }.within(detail).into());
        };
        if let Some(stranger) = dst_node_i_ds.iter().find(|node| !replica.node_ids.contains(node)) {
            let detail = "destination node not found in the same replica";
            return Err(Rejection::NodeNotFound { node: *stranger }.within(detail).into());
        }
        self.checked_all().await?;
        let board = &self.serving.board;
        let present: Vec<i64> = board.of(collection).segments_on(source).collect();
        if let Some(missing) = sealed_segment_i_ds.iter().find(|id| present.binary_search(id).is_err()) {
            return Err(not_on_source(*missing));
        }
        let mut segments = if sealed_segment_i_ds.is_empty() { present } else { sealed_segment_i_ds.clone() };
        let (targets, channels) = (dst_node_i_ds.clone(), Vec::new());
        self.transfer(vec![Transfer { collection, source, targets, segments: segments.clone(), channels }]).await?;
        let have_left = || {
            let distribution = board.of(collection);
            segments.retain(|segment| distribution.find(*segment, source).is_some());
            segments.is_empty()
        };
        if board.wait(until(&asked.call, None), have_left).await {
            return self.checked_all().await;
        }
        let why = board.trouble(collection).unwrap_or_else(|| "the moves continue".to_owned());
        let detail = format!("{} segments are still on node {source}: {why}", segments.len());
        Err(Rejection::OutcomeUnknown { detail }.into())
    }

    /// Answers TransferSegment, which does not wait for the moves.
    pub(super) async fn move_segments(
        &self,
        asked: &CallContext<query::TransferSegmentRequest>,
    ) -> Result<(), CallError> {
        let request = &asked.message;
        let target = (!request.to_all_nodes).then_some(request.target_node_id);
        let mut all = self.everything(asked, request.source_node_id, target, request.copy_mode).await?;
        for transfer in &mut all {
            transfer.channels.clear();
            transfer.segments.retain(|id| request.transfer_all || *id == request.segment_id);
        }
        match self.transfer(all).await? || request.transfer_all {
            true => Ok(()),
            false => Err(not_on_source(request.segment_id)),
        }
    }

    /// Answers TransferChannel, which does not wait either.
    pub(super) async fn move_channels(
        &self,
        asked: &CallContext<query::TransferChannelRequest>,
    ) -> Result<(), CallError> {
        let request = &asked.message;
        let target = (!request.to_all_nodes).then_some(request.target_node_id);
        let mut all = self.everything(asked, request.source_node_id, target, request.copy_mode).await?;
        for transfer in &mut all {
            transfer.segments.clear();
            transfer.channels.retain(|name| request.transfer_all || *name == request.channel_name);
        }
        if self.transfer(all).await? || request.transfer_all {
            return Ok(());
        }
        let missing = Rejection::ChannelNotFound { channel: request.channel_name.clone() };
        Err(missing.within("channel not found in source node").into())
    }

    /// Returns the transfers of all data of a node.
    async fn everything<T>(
        &self,
        asked: &CallContext<T>,
        source: i64,
        target: Option<i64>,
        copies: bool,
    ) -> Result<Vec<Transfer>, CallError> {
        let nodes = self.live_nodes(asked).await?;
        for (node, role) in [(source, "source")].into_iter().chain(target.map(|node| (node, "target"))) {
            if !nodes.iter().any(|worker| worker.id == node && !worker.stopping) {
                return Err(Rejection::NodeNotAvailable { node }.within(format!("the {role} node is invalid")).into());
            }
        }
        if copies {
            return Err(Rejection::invalid("copy_mode must be false: a replica has one copy of its data").into());
        }
        self.checked_all().await?;
        let board = &self.serving.board;
        let transfer = |collection| {
            let (distribution, targets) = (board.of(collection), target.into_iter().collect());
            let (segments, channels) =
                (distribution.segments_on(source).collect(), distribution.channels_on(source).collect());
            Transfer { collection, source, targets, segments, channels }
        };
        Ok(board.collections().into_iter().filter(|id| board.target(*id).is_some()).map(transfer).collect())
    }

    /// Begins the transfers that contain anything. Returns whether there are any.
    async fn transfer(&self, mut all: Vec<Transfer>) -> Result<bool, CallError> {
        all.retain(|transfer| !transfer.segments.is_empty() || !transfer.channels.is_empty());
        let any = !all.is_empty();
        self.serving.ask(move |state| state.transfer(all)).await?.map(|()| any)
    }

    /// Has the call sent again unless this node leads and knows what the query nodes have.
    async fn checked_all(&self) -> Result<(), CallError> {
        match self.serving.ask(|state| state.has_seen_all).await? {
            true => Ok(()),
            false => Err(replica::Error::NotLeader.into()),
        }
    }
}

fn not_on_source(segment: i64) -> CallError {
    Rejection::SegmentNotFound { segment }.within("segment not found in source node").into()
}
