//! The operator API for channels (`proto/roost/streaming.proto`), and Milvus' UpdateWALBalancePolicy RPC.

use std::sync::Arc;

use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_cluster::metastore::Metastore;
use roost_cluster::method_table::{ApiKind, MethodSpec, MethodTable};
use roost_cluster::retry;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::roost_streaming::streaming_server::Streaming;
use roost_state_machine::pb::roost_streaming::{
    AbandonBroadcastRequest, AbandonBroadcastResponse, BalanceRequest, BalanceResponse, ChangeWalRequest,
    ChangeWalResponse, Channel, DescribeBroadcastRequest, DescribeBroadcastResponse, DescribeChannelRequest,
    DescribeChannelResponse, DescribeWalRequest, DescribeWalResponse, ListBroadcastsRequest, ListBroadcastsResponse,
    ListChannelsRequest, ListChannelsResponse, MoveChannelRequest, MoveChannelResponse, PlanRequest, PlanResponse,
    Term,
};
use roost_state_machine::pb::store::{self, PChannelState, WorkerRole};
use roost_state_machine::pb::streaming::{
    PChannelAccessMode, UpdateWalBalancePolicyRequest, UpdateWalBalancePolicyResponse, WalBalancePolicyConfig,
};
use roost_state_machine::state::catalog::name::truncate;
use roost_state_machine::state::engine::limits::MAX_WORKERS;
use roost_state_machine::state::streaming::pchannel::PinPChannel;
use roost_state_machine::state::{BalancePolicyChange, View};
use tonic::{Request, Response, Status};

use super::balancer::Balancer;
use super::broadcast::{BroadcastProgress, operator};
use super::wal_change;

/// The update mask path of the configuration's only field.
const ALLOW_REBALANCE: &str = "config.allow_rebalance";
/// All valid update mask paths. The nodes listed in a request are updated regardless of the mask.
const KNOWN_PATHS: [&str; 5] = ["config", ALLOW_REBALANCE, "nodes", "nodes.freeze_node_ids", "nodes.defreeze_node_ids"];

/// Updates the balance policy; cheap to clone.
#[derive(Clone)]
pub struct BalancePolicyApi {
    pub metastore: Metastore,
}

impl BalancePolicyApi {
    /// Must run on the leader. Updates the configuration if the mask names it, and freezes or unfreezes nodes.
    pub async fn update(
        &self,
        call: &Call,
        request: UpdateWalBalancePolicyRequest,
    ) -> Result<UpdateWalBalancePolicyResponse, CallError> {
        let paths = request.update_mask.map(|mask| mask.paths).unwrap_or_default();
        if let Some(path) = paths.iter().find(|path| !KNOWN_PATHS.contains(&path.as_str())) {
            return Err(
                Rejection::invalid(format!("the update mask names {}, which is not known", truncate(path))).into()
            );
        }
        let in_mask = paths.iter().any(|path| path == ALLOW_REBALANCE || path == "config");
        let allow_rebalance = in_mask.then(|| request.config.unwrap_or_default().allow_rebalance);
        let nodes = request.nodes.unwrap_or_default();
        let change =
            BalancePolicyChange { allow_rebalance, freeze: nodes.freeze_node_ids, defreeze: nodes.defreeze_node_ids };
        let max = MAX_WORKERS;
        let count = change.freeze.len().max(change.defreeze.len());
        if count > max {
            return Err(Rejection::invalid(format!("{count} nodes are named, at most {max} may be")).into());
        }
        if change != BalancePolicyChange::default() {
            self.metastore.propose(call, change).await?;
        }
        let view = self.metastore.view(call).await?;
        let is_frozen = |worker: &store::Worker| worker.frozen && worker.role() == WorkerRole::StreamingNode;
        let allow_rebalance = self.metastore.config().streaming.auto_balance && !view.streaming()?.rebalance_off;
        Ok(UpdateWalBalancePolicyResponse {
            config: Some(WalBalancePolicyConfig { allow_rebalance }),
            freeze_node_ids: view
                .workers()?
                .iter()
                .filter(|worker| is_frozen(worker))
                .map(|worker| worker.id)
                .collect(),
        })
    }
}

/// The gRPC service for operators; cheap to clone.
#[derive(Clone)]
pub struct StreamingService {
    pub metastore: Metastore,
    pub balancer: Arc<Balancer>,
    pub progress: Arc<BroadcastProgress>,
}

impl StreamingService {
    async fn list(&self, call: &Call) -> Result<ListChannelsResponse, CallError> {
        let read = |view: &View<'_>| {
            let rows = view.pchannels()?;
            let streaming = view.streaming()?;
            Ok(ListChannelsResponse {
                channels: rows.into_iter().map(|row| channel_to_proto(view, row)).collect::<Result<_, _>>()?,
                version: view.assignment_version()?,
                control_channel: streaming.control_channel,
                allow_rebalance: !streaming.rebalance_off,
            })
        };
        let mut response = self.metastore.list(call, read).await?;
        for channel in response.channels.iter_mut().filter(|channel| !channel.removing.is_empty()) {
            channel.waits_for = self.balancer.wait_reason(&channel.name)?;
        }
        Ok(response)
    }

    async fn describe(&self, call: &Call, name: &str) -> Result<DescribeChannelResponse, CallError> {
        let view = self.metastore.view(call).await?;
        let unknown = || Rejection::invalid(format!("there is no pchannel {}", truncate(name)));
        let row = view.pchannel(name)?.ok_or_else(unknown)?;
        let terms = view.pchannel_terms(name)?.into_iter().map(term_to_proto).collect();
        let channel = Channel { waits_for: self.balancer.wait_reason(name)?, ..channel_to_proto(&view, row)? };
        Ok(DescribeChannelResponse { channel: Some(channel), terms })
    }

    async fn move_channel(&self, call: &Call, request: MoveChannelRequest) -> Result<MoveChannelResponse, CallError> {
        let node = Some(request.server_id).filter(|id| *id != 0);
        let changed = self.metastore.propose(call, PinPChannel { name: request.channel, node }).await?.changed;
        Ok(MoveChannelResponse { changed })
    }
}

fn channel_to_proto(view: &View<'_>, row: store::PChannel) -> Result<Channel, CallError> {
    let state = match row.state() {
        PChannelState::Unspecified => "unknown",
        PChannelState::Uninitialized => "uninitialized",
        PChannelState::Assigning => "assigning",
        PChannelState::Assigned => "assigned",
        PChannelState::Unavailable => "unavailable",
    };
    let access_mode = match PChannelAccessMode::try_from(row.access_mode) {
        Ok(PChannelAccessMode::PchannelAccessReadonly) => "READONLY",
        _ if row.is_held() => "READONLY",
        _ => "READWRITE",
    };
    let node = row.node.unwrap_or_default();
    Ok(Channel {
        vchannels: view.vchannel_count(&row.name)?,
        name: row.name,
        term: row.term,
        state: state.to_owned(),
        server_id: node.server_id,
        address: node.address,
        access_mode: access_mode.to_owned(),
        last_assigned_ms: row.last_assigned_ms,
        changed_ms: row.changed_ms,
        pinned: row.pinned,
        removing: row.histories.into_iter().map(term_to_proto).collect(),
        waits_for: String::new(),
    })
}

/// `ordered_ms` is when the channel was assigned to the node, and `assigned_ms` is when the node opened it.
fn term_to_proto(row: store::PChannelTerm) -> Term {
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
        api: ApiKind::Internal,
        methods: &[
            MethodSpec::local("ListChannels").unaudited().viewer(),
            MethodSpec::local("DescribeChannel").unaudited().viewer(),
            // These two use the leader's balancer.
            MethodSpec::leader("Plan").unaudited().viewer(),
            MethodSpec::leader("Balance").operator(),
            MethodSpec::write("MoveChannel").operator(),
            MethodSpec::write("ChangeWal"),
            MethodSpec::local("DescribeWal").unaudited().viewer(),
            MethodSpec::local("ListBroadcasts").unaudited().viewer(),
            MethodSpec::leader("DescribeBroadcast").unaudited().viewer(),
            MethodSpec::write("AbandonBroadcast"),
        ],
    };
}

#[tonic::async_trait]
impl Streaming for StreamingService {
    async fn list_channels(
        &self,
        request: Request<ListChannelsRequest>,
    ) -> Result<Response<ListChannelsResponse>, Status> {
        to_response(self.list(&Call::from_request(&request)?).await)
    }

    async fn describe_channel(
        &self,
        request: Request<DescribeChannelRequest>,
    ) -> Result<Response<DescribeChannelResponse>, Status> {
        to_response(self.describe(&Call::from_request(&request)?, &request.get_ref().name).await)
    }

    async fn plan(&self, request: Request<PlanRequest>) -> Result<Response<PlanResponse>, Status> {
        to_response(self.balancer.plan(&Call::from_request(&request)?, request.get_ref().force).await)
    }

    async fn balance(&self, request: Request<BalanceRequest>) -> Result<Response<BalanceResponse>, Status> {
        let call = Call::from_request(&request)?;
        if request.get_ref().no_wait {
            return to_response(self.balancer.trigger().map(|()| BalanceResponse { plan: None }));
        }
        to_response(self.balancer.balance(&call).await.map(|plan| BalanceResponse { plan: Some(plan) }))
    }

    async fn move_channel(
        &self,
        request: Request<MoveChannelRequest>,
    ) -> Result<Response<MoveChannelResponse>, Status> {
        to_response(self.move_channel(&Call::from_request(&request)?, request.into_inner()).await)
    }

    async fn change_wal(&self, request: Request<ChangeWalRequest>) -> Result<Response<ChangeWalResponse>, Status> {
        to_response(wal_change::request(&self.metastore, &Call::from_request(&request)?, request.get_ref()).await)
    }

    async fn describe_wal(
        &self,
        request: Request<DescribeWalRequest>,
    ) -> Result<Response<DescribeWalResponse>, Status> {
        to_response(self.metastore.list(&Call::from_request(&request)?, wal_change::describe).await)
    }

    async fn list_broadcasts(
        &self,
        request: Request<ListBroadcastsRequest>,
    ) -> Result<Response<ListBroadcastsResponse>, Status> {
        to_response(operator::list(&self.metastore, &Call::from_request(&request)?, request.into_inner()).await)
    }

    async fn describe_broadcast(
        &self,
        request: Request<DescribeBroadcastRequest>,
    ) -> Result<Response<DescribeBroadcastResponse>, Status> {
        to_response(
            operator::describe(&self.metastore, &self.progress, &Call::from_request(&request)?, request.into_inner())
                .await,
        )
    }

    async fn abandon_broadcast(
        &self,
        request: Request<AbandonBroadcastRequest>,
    ) -> Result<Response<AbandonBroadcastResponse>, Status> {
        to_response(
            operator::abandon(&self.metastore, &self.progress, &Call::from_request(&request)?, request.into_inner())
                .await,
        )
    }
}

/// These replies have no Milvus status, so errors are returned as gRPC statuses.
pub fn to_status(error: CallError) -> Status {
    match error {
        CallError::Rejected(rejection) | CallError::Committed(rejection) => rejection.to_tonic(),
        CallError::Retry(error) => retry::to_status(&error),
    }
}

fn to_response<T>(result: Result<T, CallError>) -> Result<Response<T>, Status> {
    result.map(Response::new).map_err(to_status)
}
