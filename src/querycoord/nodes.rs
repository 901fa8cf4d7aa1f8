//! Operator RPCs that inspect and suspend query nodes, and the health check of all loaded collections.

use std::collections::BTreeSet;
use std::time::Instant;

use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_cluster::rpc::handler::CallContext;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::common;
use roost_state_machine::pb::milvus::{CheckHealthRequest, CheckHealthResponse};
use roost_state_machine::pb::query::{
    CheckBalanceStatusResponse, CheckQueryNodeDistributionRequest, GetQueryNodeDistributionRequest,
    GetQueryNodeDistributionResponse, ListCheckersResponse, ListQueryNodeRequest, ListQueryNodeResponse, NodeInfo,
};
use roost_state_machine::pb::serving::SetBalanceRequest;
use roost_state_machine::pb::store::Residency;
use roost_state_machine::pb::store::Worker;
use roost_state_machine::state::cluster::worker::DrainWorker;

use super::release::wait_deadline;
use super::serving::live_nodes;
use super::{LoadProgress, QueryCoord};
use crate::limits;

/// Maximum number of reasons in a CheckHealth response.
const REASONS_MAX: usize = 100;

impl QueryCoord {
    pub(super) async fn live_nodes<T>(&self, request: &CallContext<T>) -> Result<Vec<Worker>, CallError> {
        let view = self.metastore.view(&request.call).await?;
        Ok(live_nodes(view.workers()?).into_values().collect())
    }

    pub(super) async fn live_node<T>(&self, request: &CallContext<T>, id: i64) -> Result<Worker, CallError> {
        let node = self.live_nodes(request).await?.into_iter().find(|worker| worker.id == id);
        Ok(node.ok_or(Rejection::NodeNotFound { node: id })?)
    }

    pub(super) async fn list_nodes(
        &self,
        request: &CallContext<ListQueryNodeRequest>,
    ) -> Result<ListQueryNodeResponse, CallError> {
        let info = |worker: Worker| {
            let state = if worker.stopping {
                "stopping"
            } else if worker.draining || worker.frozen {
                "suspended"
            } else {
                "active"
            };
            NodeInfo { id: worker.id, address: worker.address, state: state.to_owned() }
        };
        let node_infos = self.live_nodes(request).await?.into_iter().map(info).collect();
        Ok(ListQueryNodeResponse { status: Some(common::Status::default()), node_infos })
    }

    /// Returns the vchannels and sealed segments that a node reports. Waits for the node's first report, because
    /// operator scripts stop a node that appears empty.
    async fn distribution_of(&self, call: &Call, node: i64) -> Result<(BTreeSet<String>, BTreeSet<i64>), CallError> {
        let deadline = wait_deadline(call, Some(limits::QUERY_RPC_TIMEOUT));
        while self.serving.with_state(move |state| state.is_unreported(node)).await? {
            if Instant::now() > deadline {
                return Err(Rejection::Unavailable { detail: format!("node {node} has not reported its data") }.into());
            }
            tokio::time::sleep(limits::FAST_POLL_INTERVAL).await;
        }
        let mut channels = BTreeSet::new();
        let mut segments = BTreeSet::new();
        let cache = &self.serving.cache;
        for dist in cache.collections().into_iter().map(|id| cache.dist(id)) {
            channels.extend(dist.channels_on(node));
            segments.extend(dist.segments_on(node));
        }
        Ok((channels, segments))
    }

    pub(super) async fn node_distribution(
        &self,
        request: &CallContext<GetQueryNodeDistributionRequest>,
    ) -> Result<GetQueryNodeDistributionResponse, CallError> {
        let id = self.live_node(request, request.message.node_id).await?.id;
        let (channels, segments) = self.distribution_of(&request.call, id).await?;
        Ok(GetQueryNodeDistributionResponse {
            status: Some(common::Status::default()),
            id,
            channel_names: channels.into_iter().collect(),
            sealed_segment_i_ds: segments.into_iter().collect(),
        })
    }

    /// Fails unless the target node has all vchannels and segments of the source node.
    pub(super) async fn check_distribution(
        &self,
        request: &CallContext<CheckQueryNodeDistributionRequest>,
    ) -> Result<(), CallError> {
        let source = request.message.source_node_id;
        let target = request.message.target_node_id;
        self.live_node(request, source).await?;
        self.live_node(request, target).await?;
        let (channels, segments) = self.distribution_of(&request.call, source).await?;
        let (target_channels, target_segments) = self.distribution_of(&request.call, target).await?;
        if let Some(channel) = channels.difference(&target_channels).next() {
            return Err(Rejection::ChannelLack { channel: channel.clone() }.into());
        }
        if let Some(segment) = segments.difference(&target_segments).next() {
            return Err(Rejection::SegmentLack { segment: *segment }.into());
        }
        Ok(())
    }

    /// Turns balancing on or off. Missing segments are still loaded, and stopping nodes are still drained.
    pub(super) async fn set_balancing<T>(&self, request: &CallContext<T>, enabled: bool) -> Result<(), CallError> {
        self.update_balance(&request.with_message(SetBalanceRequest { policy: None, suspended: Some(!enabled) }))
            .await
            .map(drop)
    }

    pub(super) async fn balance_status<T>(
        &self,
        request: &CallContext<T>,
    ) -> Result<CheckBalanceStatusResponse, CallError> {
        let is_active = !self.update_balance(&request.with_message(SetBalanceRequest::default())).await?.suspended;
        Ok(CheckBalanceStatusResponse { status: Some(common::Status::default()), is_active })
    }

    /// Suspends or resumes a node. A suspended node is drained of its segments and is assigned no new ones.
    pub(super) async fn set_suspended<T>(
        &self,
        request: &CallContext<T>,
        id: i64,
        draining: bool,
    ) -> Result<(), CallError> {
        if self.live_node(request, id).await?.is_embedded() {
            let detail = format!("node {id} is a streaming node, which is in no resource group");
            return Err(Rejection::invalid(detail).into());
        }
        self.metastore.propose(&request.call, DrainWorker { id, draining }).await?;
        Ok(())
    }

    /// Returns an empty list. Roost reacts to changes and has no checkers that could be disabled.
    pub(super) async fn checkers(&self) -> Result<ListCheckersResponse, CallError> {
        Ok(ListCheckersResponse { status: Some(common::Status::default()), ..Default::default() })
    }

    /// Checks that every vchannel of every loaded collection has a serviceable delegator.
    pub(super) async fn check_health(
        &self,
        request: &CallContext<CheckHealthRequest>,
    ) -> Result<CheckHealthResponse, CallError> {
        let reasons = self.metastore.list(&request.call, |view| {
            let mut after = None;
            let mut reasons = Vec::new();
            while reasons.len() < REASONS_MAX {
                let page = view.loads(after, limits::LIST_PAGE_SIZE)?;
                let Some(last) = page.last() else { break };
                after = Some(last.collection_id);
                for id in page.iter().map(|load| load.collection_id) {
                    if LoadProgress::read(view, id)?.is_none_or(|progress| progress.percent() < 100) {
                        continue;
                    }
                    let serving = view.serving(id)?;
                    if let Some(channel) =
                        serving.unserved_channel().filter(|_| serving.residency() == Residency::Resident)
                    {
                        reasons.push(format!("collection {id}: no delegator serves channel {channel}"));
                    }
                }
            }
            Ok(reasons)
        });
        let reasons = reasons.await?;
        let status = Some(common::Status::default());
        Ok(CheckHealthResponse { status, is_healthy: reasons.is_empty(), reasons, ..Default::default() })
    }
}
