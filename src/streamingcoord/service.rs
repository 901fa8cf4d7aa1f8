//! The operators' calls about channels (`proto/roost/streaming.proto`), and Milvus' call for the balance policy.

use std::sync::Arc;

use roost_core::cluster::call::Call;
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::metastore::{Metastore, reply};
use roost_core::cluster::method_table::{Api, MethodTable, Row};
use roost_core::cluster::retry;
use roost_core::error::Rejection;
use roost_core::pb::roost_streaming::streaming_server::Streaming;
use roost_core::pb::roost_streaming::{
    AbandonBroadcastRequest, AbandonBroadcastResponse, BalanceRequest, BalanceResponse, Channel,
    DescribeBroadcastRequest, DescribeBroadcastResponse, DescribeChannelRequest, DescribeChannelResponse,
    ListBroadcastsRequest, ListBroadcastsResponse, ListChannelsRequest, ListChannelsResponse, MoveChannelRequest,
    MoveChannelResponse, PlanRequest, PlanResponse, Term,
};
use roost_core::pb::store::{self, PChannelState, WorkerRole};
use roost_core::pb::streaming::{
    PChannelAccessMode, UpdateWalBalancePolicyRequest, UpdateWalBalancePolicyResponse, WalBalancePolicyConfig,
};
use roost_core::state::limits::MAX_WORKERS;
use roost_core::state::name::shown;
use roost_core::state::{Command, PChannelCommand, PChannelReply, PolicyChange, Reply, View};
use tonic::{Request, Response, Status};

use super::balancer::Balancer;
use super::broadcast::{BroadcastProgress, operate};

/// The mask's path for the only field of the configuration.
const ALLOW_REBALANCE: &str = "config.allow_rebalance";
/// Other paths that a mask may contain. Nodes that the request names are changed whatever the mask contains.
const KNOWN_PATHS: [&str; 5] = ["config", ALLOW_REBALANCE, "nodes", "nodes.freeze_node_ids", "nodes.defreeze_node_ids"];

/// Updates the balance policy; cheap to clone.
#[derive(Clone)]
pub struct PolicyApi {
    pub metastore: Metastore,
}

impl PolicyApi {
    /// Changes the configuration if the mask names it, and freezes and unfreezes the given nodes. Must run on the
    /// leader.
    pub async fn update(
        &self,
        call: &Call,
        request: UpdateWalBalancePolicyRequest,
    ) -> Result<UpdateWalBalancePolicyResponse, CallError> {
        let paths = request.update_mask.map(|mask| mask.paths).unwrap_or_default();
        if let Some(path) = paths.iter().find(|path| !KNOWN_PATHS.contains(&path.as_str())) {
            return Err(Rejection::invalid(format!("the update mask names {}, which is not known", shown(path))).into());
        }
        let named = paths.iter().any(|path| path == ALLOW_REBALANCE || path == "config");
        let allow_rebalance = named.then(|| request.config.unwrap_or_default().allow_rebalance);
        let nodes = request.nodes.unwrap_or_default();
        let change = PolicyChange { allow_rebalance, freeze: nodes.freeze_node_ids, defreeze: nodes.defreeze_node_ids };
        let (most, count) = (MAX_WORKERS, change.freeze.len().max(change.defreeze.len()));
        if count > most {
            return Err(Rejection::invalid(format!("{count} nodes are named, at most {most} may be")).into());
        }
        if change != PolicyChange::default() {
            let done = reply!(Reply::PChannel(PChannelReply::PolicySet { .. }) => ());
            self.metastore.propose(call, Command::PChannel(PChannelCommand::SetPolicy(change)), done).await?;
        }
        let view = self.metastore.view(call).await?;
        let frozen = |worker: &store::Worker| worker.frozen && worker.role() == WorkerRole::StreamingNode;
        let allow_rebalance = self.metastore.config().streaming.auto_balance && !view.streaming()?.rebalance_off;
        Ok(UpdateWalBalancePolicyResponse {
            config: Some(WalBalancePolicyConfig { allow_rebalance }),
            freeze_node_ids: view.workers()?.iter().filter(|worker| frozen(worker)).map(|worker| worker.id).collect(),
        })
    }
}

/// The operators' gRPC service; cheap to clone.
#[derive(Clone)]
pub struct StreamingService {
    pub metastore: Metastore,
    pub balancer: Arc<Balancer>,
    pub board: Arc<BroadcastProgress>,
}

impl StreamingService {
    async fn list(&self, call: &Call) -> Result<ListChannelsResponse, CallError> {
        let read = |view: &View<'_>| {
            let (rows, common) = (view.pchannels()?, view.streaming()?);
            Ok(ListChannelsResponse {
                channels: rows.into_iter().map(|row| channel(view, row)).collect::<Result<_, _>>()?,
                version: view.assignment_version()?,
                control_channel: common.control_channel,
                allow_rebalance: !common.rebalance_off,
            })
        };
        let mut listed = self.metastore.list(call, read).await?;
        for channel in listed.channels.iter_mut().filter(|channel| !channel.removing.is_empty()) {
            channel.waits_for = self.balancer.awaited(&channel.name)?;
        }
        Ok(listed)
    }

    async fn describe(&self, call: &Call, name: &str) -> Result<DescribeChannelResponse, CallError> {
        let view = self.metastore.view(call).await?;
        let unknown = || Rejection::invalid(format!("there is no pchannel {}", shown(name)));
        let row = view.pchannel(name)?.ok_or_else(unknown)?;
        let terms = view.pchannel_terms(name)?.into_iter().map(term).collect();
        let channel = Channel { waits_for: self.balancer.awaited(name)?, ..channel(&view, row)? };
        Ok(DescribeChannelResponse { channel: Some(channel), terms })
    }

    async fn move_channel(&self, call: &Call, request: MoveChannelRequest) -> Result<MoveChannelResponse, CallError> {
        let node = Some(request.server_id).filter(|id| *id != 0);
        let command = PChannelCommand::Pin { name: request.channel, node };
        let done = reply!(Reply::PChannel(PChannelReply::Pinned { changed }) => changed);
        let changed = self.metastore.propose(call, Command::PChannel(command), done).await?;
        Ok(MoveChannelResponse { changed })
    }
}

fn channel(view: &View<'_>, row: store::PChannel) -> Result<Channel, CallError> {
    let state = match row.state() {
        PChannelState::Unspecified => "unknown",
        PChannelState::Uninitialized => "uninitialized",
        PChannelState::Assigning => "assigning",
        PChannelState::Assigned => "assigned",
        PChannelState::Unavailable => "unavailable",
    };
    let access_mode = match PChannelAccessMode::try_from(row.access_mode) {
        Ok(PChannelAccessMode::PchannelAccessReadonly) => "READONLY",
        _ => "READWRITE",
    };
    let node = row.node.unwrap_or_default();
    Ok(Channel {
        vchannels: view.vchannels_on(&row.name)?,
        name: row.name,
        term: row.term,
        state: state.to_owned(),
        server_id: node.server_id,
        address: node.address,
        access_mode: access_mode.to_owned(),
        last_assigned_ms: row.last_assigned_ms,
        changed_ms: row.changed_ms,
        pinned: row.pinned,
        removing: row.histories.into_iter().map(term).collect(),
        waits_for: String::new(),
    })
}

fn term(row: store::PChannelTerm) -> Term {
    let node = row.node.unwrap_or_default();
    Term {
        term: row.term,
        server_id: node.server_id,
        address: node.address,
        ordered_ms: row.ordered_ms,
        assigned_ms: row.assigned_ms,
    }
}

impl StreamingService {
    pub const METHODS: MethodTable = MethodTable {
        service: "roost.streaming.v1.Streaming",
        api: Api::Internal,
        rows: &[
            Row::here("ListChannels").unaudited().viewer(),
            Row::here("DescribeChannel").unaudited().viewer(),
            // These two use the leader's balancer.
            Row::leader("Plan").unaudited().viewer(),
            Row::leader("Balance").operator(),
            Row::log("MoveChannel").operator(),
            Row::here("ListBroadcasts").unaudited().viewer(),
            Row::leader("DescribeBroadcast").unaudited().viewer(),
            Row::log("AbandonBroadcast"),
        ],
    };
}

#[tonic::async_trait]
impl Streaming for StreamingService {
    async fn list_channels(
        &self,
        request: Request<ListChannelsRequest>,
    ) -> Result<Response<ListChannelsResponse>, Status> {
        answer(self.list(&Call::of(&request)?).await)
    }

    async fn describe_channel(
        &self,
        request: Request<DescribeChannelRequest>,
    ) -> Result<Response<DescribeChannelResponse>, Status> {
        answer(self.describe(&Call::of(&request)?, &request.get_ref().name).await)
    }

    async fn plan(&self, request: Request<PlanRequest>) -> Result<Response<PlanResponse>, Status> {
        answer(self.balancer.plan(&Call::of(&request)?, request.get_ref().force).await)
    }

    async fn balance(&self, request: Request<BalanceRequest>) -> Result<Response<BalanceResponse>, Status> {
        let call = Call::of(&request)?;
        if request.get_ref().no_wait {
            return answer(self.balancer.trigger().map(|()| BalanceResponse { plan: None }));
        }
        answer(self.balancer.balance(&call).await.map(|plan| BalanceResponse { plan: Some(plan) }))
    }

    async fn move_channel(
        &self,
        request: Request<MoveChannelRequest>,
    ) -> Result<Response<MoveChannelResponse>, Status> {
        answer(self.move_channel(&Call::of(&request)?, request.into_inner()).await)
    }

    async fn list_broadcasts(
        &self,
        request: Request<ListBroadcastsRequest>,
    ) -> Result<Response<ListBroadcastsResponse>, Status> {
        answer(operate::list(&self.metastore, &Call::of(&request)?, request.into_inner()).await)
    }

    async fn describe_broadcast(
        &self,
        request: Request<DescribeBroadcastRequest>,
    ) -> Result<Response<DescribeBroadcastResponse>, Status> {
        answer(operate::describe(&self.metastore, &self.board, &Call::of(&request)?, request.into_inner()).await)
    }

    async fn abandon_broadcast(
        &self,
        request: Request<AbandonBroadcastRequest>,
    ) -> Result<Response<AbandonBroadcastResponse>, Status> {
        answer(operate::abandon(&self.metastore, &self.board, &Call::of(&request)?, request.into_inner()).await)
    }
}

/// These replies have no Milvus status, so errors are returned as gRPC statuses.
pub fn refused(failure: CallError) -> Status {
    match failure {
        CallError::Rejected(rejection) | CallError::Committed(rejection) => rejection.to_tonic(),
        CallError::Retry(error) => retry::status(&error),
    }
}

fn answer<T>(result: Result<T, CallError>) -> Result<Response<T>, Status> {
    result.map(Response::new).map_err(refused)
}
