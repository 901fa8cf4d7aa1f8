//! The admin gRPC service, which dispatches each RPC to its handler. The ingress routes calls to the leader before they
//! arrive here. A leader-only call is rejected with a reason if this node is not the leader.

use std::sync::Arc;
use std::time::{Duration, Instant};

use roost_cluster::method_table::{ApiKind, MethodSpec, MethodTable};
use roost_cluster::rpc::component::Component;
use roost_state_machine::pb::admin::admin_server::{Admin, AdminServer};
use roost_state_machine::pb::admin::*;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use super::{
    AdminError, AdminNode, KeyHistory, MemberClient, health, leader, member, raft_log, replace, snapshot, status,
};
use crate::limits;

/// Maximum number of concurrent Raft log tails. A tail in follow mode runs until its caller disconnects.
const LOG_TAILS_MAX: usize = 16;

type RpcResult<T> = Result<Response<T>, Status>;
type Stream<T> = ReceiverStream<Result<T, Status>>;

#[derive(Clone)]
pub struct AdminService {
    node: Arc<dyn AdminNode>,
    client: Arc<dyn MemberClient>,
    save_permits: Arc<Semaphore>,
    tail_permits: Arc<Semaphore>,
    replace_permit: Arc<Semaphore>,
}

impl AdminService {
    pub fn new(node: Arc<dyn AdminNode>, client: Arc<dyn MemberClient>) -> Self {
        AdminService {
            node,
            client,
            save_permits: Arc::new(Semaphore::new(limits::SNAPSHOT_SAVES_MAX)),
            tail_permits: Arc::new(Semaphore::new(LOG_TAILS_MAX)),
            // Two concurrent replacements could remove the majority that both rely on.
            replace_permit: Arc::new(Semaphore::new(1)),
        }
    }

    pub fn into_server(self) -> AdminServer<Self> {
        AdminServer::new(self)
            .max_decoding_message_size(limits::ADMIN_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(limits::ADMIN_MESSAGE_BYTES_MAX)
    }

    pub async fn collect_status(&self) -> Result<ClusterStatusResponse, AdminError> {
        status::cluster_status(self.node.as_ref(), self.client.as_ref()).await
    }

    /// Returns when this voter leads.
    pub async fn transfer_leadership(&self, to: u64) -> Result<(), AdminError> {
        leader::transfer(self.node.as_ref(), LeaderTransferRequest { to: Some(to), timeout_ms: 0 }).await.map(drop)
    }

    async fn disarm_alarms(&self, request: AlarmDisarmRequest) -> Result<AlarmDisarmResponse, AdminError> {
        let status = self.node.status()?;
        leader::ensure_leader(&status)?;
        let is_selected = |alarm: &Alarm| {
            (request.kind.is_empty() || request.kind == alarm.kind)
                && (request.node_id == 0 || request.node_id == alarm.node_id)
        };
        let alarms: Vec<Alarm> = status.alarms.into_iter().filter(is_selected).collect();
        self.node.disarm(&alarms).await?;
        Ok(AlarmDisarmResponse { alarms })
    }
}

fn respond<T>(result: Result<T, AdminError>) -> RpcResult<T> {
    result.map(Response::new).map_err(Status::from)
}

fn try_acquire(permits: &Arc<Semaphore>, what: &str) -> Result<OwnedSemaphorePermit, AdminError> {
    permits
        .clone()
        .try_acquire_owned()
        .map_err(|_| AdminError::Busy(format!("too many {what} on this node at the moment")))
}

/// Returns the caller's deadline, within the server's limits.
fn deadline<T>(request: &Request<T>) -> Instant {
    let timeout: Duration = roost_cluster::call::effective_timeout(request.metadata().as_ref());
    Instant::now() + timeout
}

impl Component for AdminService {
    fn methods(&self) -> &'static [MethodTable] {
        &[AdminService::METHODS]
    }

    fn add_routes(&self, routes: Routes) -> Routes {
        routes.add_service(self.clone().into_server())
    }
}

impl AdminService {
    pub const METHODS: MethodTable = MethodTable {
        service: "roost.admin.v1.Admin",
        api: ApiKind::Internal,
        methods: &[
            MethodSpec::local("Status").unaudited().viewer(),
            MethodSpec::local("ClusterStatus").unaudited().viewer(),
            MethodSpec::local("Health").unaudited().viewer(),
            MethodSpec::local("Init"),
            MethodSpec::local("MemberList").unaudited().viewer(),
            MethodSpec::once("MemberAdd"),
            MethodSpec::once("MemberPromote"),
            MethodSpec::once("MemberMove"),
            MethodSpec::once("MemberRemove"),
            MethodSpec::once("MemberReplace"),
            MethodSpec::local("LeaderShow").unaudited().viewer(),
            MethodSpec::once("LeaderTransfer").operator(),
            MethodSpec::local("SnapshotSave").allow_detached(),
            MethodSpec::local("SnapshotStatus").unaudited().viewer(),
            MethodSpec::local("SnapshotTrigger").operator(),
            MethodSpec::leader("TsoNow").unaudited().viewer(),
            MethodSpec::local("StateHash").unaudited().viewer(),
            MethodSpec::local("LogTail").allow_detached(),
            MethodSpec::local("AlarmList").unaudited().viewer(),
            MethodSpec::once("AlarmDisarm").operator(),
        ],
    };
}

#[tonic::async_trait]
impl Admin for AdminService {
    async fn status(&self, _: Request<StatusRequest>) -> RpcResult<NodeStatus> {
        respond(self.node.status())
    }

    async fn cluster_status(&self, _: Request<ClusterStatusRequest>) -> RpcResult<ClusterStatusResponse> {
        respond(self.collect_status().await)
    }

    async fn health(&self, _: Request<HealthRequest>) -> RpcResult<HealthResponse> {
        respond(self.collect_status().await.map(|cluster| health::evaluate(&cluster)))
    }

    async fn init(&self, request: Request<InitRequest>) -> RpcResult<InitResponse> {
        respond(member::initialize(self.node.as_ref(), request.into_inner()).await)
    }

    async fn member_list(&self, _: Request<MemberListRequest>) -> RpcResult<MemberListResponse> {
        let status = self.node.status();
        // A removed node only knows the stale membership from before its removal.
        if let Some(status) = status.as_ref().ok().filter(|status| !status.removed.is_empty()) {
            return Err(Status::failed_precondition(status.removed.clone()));
        }
        respond(status.map(member::list))
    }

    async fn member_add(&self, request: Request<MemberAddRequest>) -> RpcResult<MemberChangeResponse> {
        respond(member::add(self.node.as_ref(), self.client.as_ref(), request.into_inner()).await)
    }

    async fn member_promote(&self, request: Request<MemberPromoteRequest>) -> RpcResult<MemberChangeResponse> {
        respond(member::promote(self.node.as_ref(), request.into_inner()).await)
    }

    async fn member_move(&self, request: Request<MemberMoveRequest>) -> RpcResult<MemberChangeResponse> {
        respond(member::move_member(self.node.as_ref(), self.client.as_ref(), request.into_inner()).await)
    }

    async fn member_remove(&self, request: Request<MemberRemoveRequest>) -> RpcResult<MemberChangeResponse> {
        respond(member::remove(self.node.as_ref(), request.into_inner()).await)
    }

    type MemberReplaceStream = Stream<MemberReplaceProgress>;

    async fn member_replace(&self, request: Request<MemberReplaceRequest>) -> RpcResult<Self::MemberReplaceStream> {
        let request = request.into_inner();
        leader::ensure_leader(&self.node.status()?)?;
        let permit = try_acquire(&self.replace_permit, "replacements")?;
        let (tx, rx) = mpsc::channel(limits::ADMIN_STREAM_BUFFER);
        let node = self.node.clone();
        let client = self.client.clone();
        tokio::spawn(async move {
            let _permit = permit;
            if let Err(error) = replace::run(node.as_ref(), client.as_ref(), request, &tx).await {
                // A caller that has disconnected repeats the call if it still wants the replacement.
                let _ = tx.send(Err(error.into())).await;
            }
        });
        Ok(Response::new(ReceiverStream::new(rx)))
    }

    async fn leader_show(&self, _: Request<LeaderShowRequest>) -> RpcResult<LeaderShowResponse> {
        respond(self.node.status().map(|status| leader::show(&status)))
    }

    async fn leader_transfer(&self, request: Request<LeaderTransferRequest>) -> RpcResult<LeaderTransferResponse> {
        respond(leader::transfer(self.node.as_ref(), request.into_inner()).await)
    }

    type SnapshotSaveStream = Stream<SnapshotSaveChunk>;

    async fn snapshot_save(&self, _: Request<SnapshotSaveRequest>) -> RpcResult<Self::SnapshotSaveStream> {
        let permit = try_acquire(&self.save_permits, "snapshots being saved")?;
        let source = self.node.pin_snapshot(KeyHistory::Omitted).await?;
        Ok(Response::new(ReceiverStream::new(snapshot::save(source, permit))))
    }

    async fn snapshot_status(&self, _: Request<SnapshotStatusRequest>) -> RpcResult<SnapshotStatusResponse> {
        respond(self.node.status().map(|status| snapshot::status(&status)))
    }

    async fn snapshot_trigger(&self, _: Request<SnapshotTriggerRequest>) -> RpcResult<SnapshotTriggerResponse> {
        respond(snapshot::trigger(self.node.as_ref()).await)
    }

    async fn tso_now(&self, request: Request<TsoNowRequest>) -> RpcResult<TsoNowResponse> {
        let timestamp = self.node.timestamp(deadline(&request)).await;
        respond(timestamp.map(|timestamp| TsoNowResponse { timestamp }))
    }

    async fn state_hash(&self, request: Request<StateHashRequest>) -> RpcResult<StateHashResponse> {
        let deadline = deadline(&request);
        respond(raft_log::state_hash(self.node.as_ref(), request.into_inner(), deadline).await)
    }

    type LogTailStream = Stream<LogEntry>;

    async fn log_tail(&self, request: Request<LogTailRequest>) -> RpcResult<Self::LogTailStream> {
        let permit = try_acquire(&self.tail_permits, "log tails")?;
        let entries = raft_log::tail(self.node.clone(), request.into_inner(), permit)?;
        Ok(Response::new(ReceiverStream::new(entries)))
    }

    async fn alarm_list(&self, _: Request<AlarmListRequest>) -> RpcResult<AlarmListResponse> {
        respond(self.node.status().map(|status| AlarmListResponse { alarms: status.alarms }))
    }

    async fn alarm_disarm(&self, request: Request<AlarmDisarmRequest>) -> RpcResult<AlarmDisarmResponse> {
        respond(self.disarm_alarms(request.into_inner()).await)
    }
}
