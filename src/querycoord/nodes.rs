//! The operators' calls about query nodes, and the health of all loaded collections.

use std::collections::BTreeSet;
use std::time::Instant;

use roost_core::cluster::call::Call;
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::metastore::reply;
use roost_core::error::Rejection;
use roost_core::pb::common;
use roost_core::pb::milvus::{CheckHealthRequest, CheckHealthResponse};
use roost_core::pb::query::{
    CheckBalanceStatusResponse, CheckQueryNodeDistributionRequest, GetQueryNodeDistributionRequest,
    GetQueryNodeDistributionResponse, ListCheckersResponse, ListQueryNodeRequest, ListQueryNodeResponse, NodeInfo,
};
use roost_core::pb::serving::SetBalanceRequest;
use roost_core::pb::store::Worker;
use roost_core::rpc::handler::CallContext;
use roost_core::state::{Command, Reply, WorkerCommand, WorkerReply};

use super::release::until;
use super::serving::live;
use super::{Progress, QueryCoord};
use crate::limits;

/// Maximum number of reasons in one answer.
const REASONS_MAX: usize = 100;

impl QueryCoord {
    pub(super) async fn live_nodes<T>(&self, asked: &CallContext<T>) -> Result<Vec<Worker>, CallError> {
        let view = self.metastore.view(&asked.call).await?;
        Ok(live(view.workers()?).into_values().collect())
    }

    pub(super) async fn live_node<T>(&self, asked: &CallContext<T>, id: i64) -> Result<Worker, CallError> {
        let found = self.live_nodes(asked).await?.into_iter().find(|worker| worker.id == id);
        Ok(found.ok_or(Rejection::NodeNotFound { node: id })?)
    }

    pub(super) async fn list_nodes(
        &self,
        asked: &CallContext<ListQueryNodeRequest>,
    ) -> Result<ListQueryNodeResponse, CallError> {
        let info = |worker: Worker| {
            let state = match (worker.stopping, worker.draining || worker.frozen) {
                (true, _) => "stopping",
                (false, true) => "suspended",
                (false, false) => "active",
            };
            NodeInfo { id: worker.id, address: worker.address, state: state.to_owned() }
        };
        let node_infos = self.live_nodes(asked).await?.into_iter().map(info).collect();
        Ok(ListQueryNodeResponse { status: Some(common::Status::default()), node_infos })
    }

    /// Returns the vchannels and sealed segments that a node reports. It waits for the first report, because scripts
    /// stop a node that has none.
    async fn distribution_of(&self, call: &Call, node: i64) -> Result<(BTreeSet<String>, BTreeSet<i64>), CallError> {
        let until = until(call, Some(limits::QUERY_NODE_CALL_WAIT));
        while self.serving.ask(move |state| state.is_unheard(node)).await? {
            if Instant::now() > until {
                return Err(Rejection::Unavailable { detail: format!("node {node} has not reported its data") }.into());
            }
            tokio::time::sleep(limits::DISTRIBUTION_INTERVAL_AWAITED).await;
        }
        let (mut channels, mut segments) = (BTreeSet::new(), BTreeSet::new());
        let board = &self.serving.board;
        for distribution in board.collections().into_iter().map(|id| board.of(id)) {
            channels.extend(distribution.channels_on(node));
            segments.extend(distribution.segments_on(node));
        }
        Ok((channels, segments))
    }

    pub(super) async fn node_distribution(
        &self,
        asked: &CallContext<GetQueryNodeDistributionRequest>,
    ) -> Result<GetQueryNodeDistributionResponse, CallError> {
        let id = self.live_node(asked, asked.message.node_id).await?.id;
        let (channels, segments) = self.distribution_of(&asked.call, id).await?;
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
        asked: &CallContext<CheckQueryNodeDistributionRequest>,
    ) -> Result<(), CallError> {
        let (source, target) = (asked.message.source_node_id, asked.message.target_node_id);
        self.live_node(asked, source).await?;
        self.live_node(asked, target).await?;
        let (channels, segments) = self.distribution_of(&asked.call, source).await?;
        let (has_channels, has_segments) = self.distribution_of(&asked.call, target).await?;
        if let Some(channel) = channels.difference(&has_channels).next() {
            return Err(Rejection::ChannelLack { channel: channel.clone() }.into());
        }
        if let Some(segment) = segments.difference(&has_segments).next() {
            return Err(Rejection::SegmentLack { segment: *segment }.into());
        }
        Ok(())
    }

    /// Turns balancing on or off. Missing segments are still loaded, and leaving nodes are still emptied.
    pub(super) async fn set_balancing<T>(&self, asked: &CallContext<T>, is_on: bool) -> Result<(), CallError> {
        self.balance(&asked.about(SetBalanceRequest { policy: None, suspended: Some(!is_on) })).await.map(drop)
    }

    pub(super) async fn is_balancing<T>(
        &self,
        asked: &CallContext<T>,
    ) -> Result<CheckBalanceStatusResponse, CallError> {
        let is_active = !self.balance(&asked.about(SetBalanceRequest::default())).await?.suspended;
        Ok(CheckBalanceStatusResponse { status: Some(common::Status::default()), is_active })
    }

    /// Suspends or resumes a node. A suspended node gives all segments away and gets no new ones.
    pub(super) async fn suspend<T>(&self, asked: &CallContext<T>, id: i64, draining: bool) -> Result<(), CallError> {
        if self.live_node(asked, id).await?.is_embedded() {
            let detail = format!("node {id} is a streaming node, which is in no resource group");
            return Err(Rejection::invalid(detail).into());
        }
        let done = reply!(Reply::Worker(WorkerReply::Altered { .. }) => ());
        let command = Command::Worker(WorkerCommand::Drain { id, draining });
        self.metastore.propose(&asked.call, command, done).await
    }

    /// Returns an empty list. Roost reacts to changes and has no checkers that could be disabled.
    pub(super) async fn checkers(&self) -> Result<ListCheckersResponse, CallError> {
        Ok(ListCheckersResponse { status: Some(common::Status::default()), ..Default::default() })
    }

    /// Checks that every vchannel of every loaded collection has a serviceable delegator.
    pub(super) async fn check_health(
        &self,
        asked: &CallContext<CheckHealthRequest>,
    ) -> Result<CheckHealthResponse, CallError> {
        let reasons = self.metastore.list(&asked.call, |view| {
            let (mut after, mut reasons) = (None, Vec::new());
            while reasons.len() < REASONS_MAX {
                let page = view.loads(after, limits::LIST_PAGE)?;
                let Some(last) = page.last() else { break };
                after = Some(last.collection_id);
                for id in page.iter().map(|load| load.collection_id) {
                    if Progress::read(view, id)?.is_none_or(|progress| progress.collection() < 100) {
                        continue;
                    }
                    let served = view.serving(id)?;
                    let answers = |channel: &String| {
                        let mut all = served.replicas.iter().flat_map(|replica| &replica.delegators);
                        all.any(|delegator| delegator.channel == *channel && delegator.serviceable)
                    };
                    if let Some(channel) = served.channels.iter().find(|channel| !answers(channel)) {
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
