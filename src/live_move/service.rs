//! The service behind `roostctl migrate`. See `proto/roost/live_move.proto`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use prost::Message;
use roost_cluster::call::Call;
use roost_cluster::call_error::{CallError, to_grpc};
use roost_cluster::leader::LeaderTask;
use roost_cluster::metastore::Metastore;
use roost_cluster::method_table::{ApiKind, MethodSpec, MethodTable};
use roost_cluster::peers::Peers;
use roost_cluster::rpc::component::{Component, limited};
use roost_config::Config;
use roost_etcd::access::EtcdGuard;
use roost_migration::live::Process;
use roost_milvus::services::NodeServices;
use roost_platform::process::shutdown::Shutdown;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::migration::live_moves_server::{LiveMoves, LiveMovesServer};
use roost_state_machine::pb::migration::{
    AbortMoveRequest, CutOverRequest, Forwarding, GetForwardingRequest, GetMoveRequest, MoveStage, MoveStatus,
    MovingProcess, OldEtcd, StartMoveRequest,
};
use roost_state_machine::state::cluster::migration::live::{AbortMove, StartMove};
use roost_state_machine::state::cluster::migration::{self, BeginMigration, MigrationDigest};
use tokio::sync::oneshot;
use tokio::time::timeout;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use crate::cut;
use crate::error::MoveError;
use crate::forward::ForwardLayer;
use crate::members::{MEMBER_TIMEOUT, MemberReports};
use crate::node_state::NodeState;
use crate::old_etcd::OldEtcdClient;
use crate::task::{CutOrder, MoveTask};

/// Far beyond the 10 s after which Milvus' calls to its etcd fail.
const LIMIT_MAX: Duration = Duration::from_secs(60);
/// Longer than the time between two renewals of any session.
const WATCHED_MIN: Duration = Duration::from_secs(15);
const DESCRIPTION_CHARS_MAX: usize = 200;

/// Cheap to clone.
#[derive(Clone)]
pub struct LiveMoveService {
    metastore: Metastore,
    peers: Arc<Peers>,
    state: Arc<NodeState>,
    task: Arc<MoveTask>,
    /// Whether this cluster would serve the etcd API and publish its sessions, once it has taken over.
    can_take_over: bool,
}

impl LiveMoveService {
    const METHODS: MethodTable = MethodTable {
        service: "roost.migration.v1.LiveMoves",
        api: ApiKind::Internal,
        methods: &[
            MethodSpec::leader("StartMove").idempotent(),
            MethodSpec::leader("GetMove").idempotent().unaudited().viewer(),
            MethodSpec::leader("CutOver").idempotent(),
            MethodSpec::leader("AbortMove").idempotent(),
            MethodSpec::local("GetForwarding").unaudited().viewer(),
        ],
    };

    pub fn new(services: &NodeServices, config: &Config) -> Self {
        let state = NodeState::new(services.raft.clone(), config.etcd.root_path.clone());
        LiveMoveService {
            metastore: services.metastore.clone(),
            peers: services.peers.clone(),
            task: MoveTask::new(state.clone()),
            state,
            can_take_over: config.etcd.enabled && config.etcd.publish_coordinators != Some(false),
        }
    }

    /// `guard` is that of the etcd API.
    pub fn layer(&self, guard: EtcdGuard) -> ForwardLayer {
        ForwardLayer { state: self.state.clone(), guard }
    }

    /// Runs in place of the coordinators' tasks, while an import is open.
    pub fn task(&self) -> Arc<dyn LeaderTask> {
        self.task.clone()
    }

    async fn start(&self, call: &Call, request: StartMoveRequest) -> Result<MoveStatus, CallError> {
        if !self.can_take_over {
            return Err(Rejection::invalid("a move needs etcd.enabled, and etcd.publish_coordinators").into());
        }
        let etcd = request.etcd.unwrap_or_default();
        let description = format!("etcd at {}", etcd.endpoints.join(", "));
        let description: String = description.chars().take(DESCRIPTION_CHARS_MAX).collect();
        let digest = MigrationDigest(rand::random());
        let root = request.root_path;
        BeginMigration { digest, batches: 0, root: root.clone(), description: String::new() }
            .check_root(&self.state.root_path)?;
        let header = OldEtcdClient::new(etcd.clone()).header(&root).await;
        let unusable =
            |status: Status| Rejection::invalid(format!("the leader cannot use the etcd: {}", status.message()));
        let cluster_id = header.map_err(unusable)?.cluster_id;
        let etcd = OldEtcd { cluster_id, ..etcd }.encode_to_vec();
        self.metastore.propose(call, StartMove { digest, root, description, etcd }).await?;
        let (status, members) = self.status(call).await?;
        Ok(MoveStatus { blockers: [members.errors(), members.silent()].concat(), ..status })
    }

    async fn status(&self, call: &Call) -> Result<(MoveStatus, MemberReports), CallError> {
        let row = self.state.read_current(call.deadline).await?;
        let import = migration::current(self.metastore.local_view()?.as_ref())?;
        let mut status = MoveStatus { stage: row.stage, failure: row.failure.clone(), ..MoveStatus::default() };
        if row.stage() != MoveStage::None {
            status.root_path = import.root_path;
            status.began_ms = import.began_ms;
        }
        if row.stage() == MoveStage::Done {
            status.held_for_ms = import.ended_ms.saturating_sub(row.held_ms);
        }
        let Some(etcd) = row.etcd else { return Ok((status, MemberReports(Vec::new()))) };
        let members = MemberReports::collect(self.state.raft.as_ref(), &self.peers).await;
        let via_roost = members.leases();
        let progress = self.task.progress();
        let status = MoveStatus {
            endpoints: etcd.endpoints,
            blockers: [cut::blockers(&progress.processes, &via_roost), progress.blockers].concat(),
            processes: progress.processes.into_iter().map(|process| describe(process, &via_roost)).collect(),
            segments: progress.segments,
            segments_left: progress.segments_left,
            ..status
        };
        Ok((status, members))
    }

    async fn cut(&self, call: &Call, limit: Duration) -> Result<MoveStatus, CallError> {
        if limit.is_zero() || limit > LIMIT_MAX {
            return Err(Rejection::invalid(format!("the limit of a cut is 1ms to {LIMIT_MAX:?}")).into());
        }
        let (status, members) = self.status(call).await?;
        let status = MoveStatus { failure: String::new(), ..status };
        match status.stage() {
            MoveStage::None => return Err(Rejection::invalid("no move has begun: use `roostctl migrate start`").into()),
            MoveStage::Forwarding if status.blockers.is_empty() => {}
            _ => return Ok(status),
        }
        let (outcome, answer) = oneshot::channel();
        self.task.order(CutOrder { limit, via_roost: members.leases(), outcome });
        Ok(match answer.await {
            Ok(Err(MoveError::Blocked(blockers))) => MoveStatus { blockers, ..status },
            Ok(Err(MoveError::Roost(error @ CallError::Retry(_)))) => return Err(error),
            Ok(Err(error)) => MoveStatus { failure: error.to_string(), ..status },
            Ok(Ok(())) | Err(_) => MoveStatus { failure: String::new(), ..self.status(call).await?.0 },
        })
    }

    async fn abort(&self, call: &Call) -> Result<MoveStatus, CallError> {
        let (status, members) = self.status(call).await?;
        let blockers = abort_blockers(&status, &members);
        if !blockers.is_empty() {
            return Ok(MoveStatus { blockers, ..status });
        }
        match self.metastore.propose(call, AbortMove).await {
            Err(CallError::Rejected(Rejection::NotReady { detail })) => {
                return Ok(MoveStatus { blockers: vec![detail], ..status });
            }
            result => result?,
        };
        let import = migration::current(self.metastore.local_view()?.as_ref())?;
        let clearing = (import.is_live && import.is_in_progress()).then(|| "the leader deletes the copy".to_owned());
        Ok(MoveStatus { blockers: clearing.into_iter().collect(), ..MoveStatus::default() })
    }

    async fn forwarding(&self, call: &Call) -> Result<Forwarding, CallError> {
        let row = self.state.read_current(call.deadline).await?;
        let mut views = self.state.subscribe();
        let checking = async {
            let view = views.wait_for(|view| view.row.etcd == row.etcd).await.map(|view| view.etcd.clone());
            let etcd = view.ok().flatten().ok_or_else(|| Status::unavailable("no move is open"))?;
            etcd.header(&self.state.root_path).await
        };
        let checked = timeout(MEMBER_TIMEOUT / 2, checking).await;
        let error = checked.unwrap_or_else(|_| Err(Status::unavailable("no answer in time"))).err();
        let (leases, known_for) = self.state.renewed_leases();
        Ok(Forwarding {
            leases,
            known_for_ms: u64::try_from(known_for.as_millis()).unwrap_or(u64::MAX),
            error: error.map_or_default(|status| status.message().to_owned()),
        })
    }
}

fn describe(Process { name, address, lease }: Process, via_roost: &BTreeSet<i64>) -> MovingProcess {
    MovingProcess { name, address, uses_roost: via_roost.contains(&lease) }
}

/// A process that lost the forwarding would exit. The callers of a member that is down have gone to another one.
fn abort_blockers(status: &MoveStatus, members: &MemberReports) -> Vec<String> {
    let users = status.processes.iter().filter(|process| process.uses_roost);
    let mut blockers: Vec<String> =
        users.map(|user| format!("{} at {} still uses Roost as its etcd", user.name, user.address)).collect();
    if blockers.is_empty() && !members.leases().is_empty() {
        blockers.push("a lease that was renewed through Roost has not expired yet".to_owned());
    }
    let new = members.answers().filter(|(_, answer)| Duration::from_millis(answer.known_for_ms) < WATCHED_MIN);
    blockers.extend(new.map(|(id, _)| format!("node {id} has not forwarded long enough to know its callers")));
    blockers
}

#[tonic::async_trait]
impl LiveMoves for LiveMoveService {
    async fn start_move(&self, request: Request<StartMoveRequest>) -> Result<Response<MoveStatus>, Status> {
        to_grpc(self.start(&Call::from_request(&request)?, request.into_inner()).await)
    }

    async fn get_move(&self, request: Request<GetMoveRequest>) -> Result<Response<MoveStatus>, Status> {
        to_grpc(self.status(&Call::from_request(&request)?).await.map(|(status, _)| status))
    }

    async fn cut_over(&self, request: Request<CutOverRequest>) -> Result<Response<MoveStatus>, Status> {
        to_grpc(self.cut(&Call::from_request(&request)?, Duration::from_millis(request.get_ref().limit_ms)).await)
    }

    async fn abort_move(&self, request: Request<AbortMoveRequest>) -> Result<Response<MoveStatus>, Status> {
        to_grpc(self.abort(&Call::from_request(&request)?).await)
    }

    async fn get_forwarding(&self, request: Request<GetForwardingRequest>) -> Result<Response<Forwarding>, Status> {
        to_grpc(self.forwarding(&Call::from_request(&request)?).await)
    }
}

impl Component for LiveMoveService {
    fn methods(&self) -> &'static [MethodTable] {
        &[LiveMoveService::METHODS]
    }

    fn add_routes(&self, routes: Routes) -> Routes {
        routes.add_service(limited!(LiveMovesServer<_>, self.clone()))
    }

    fn serve(&self, shutdown: Shutdown) -> BoxFuture<'static, ()> {
        let state = self.state.clone();
        Box::pin(async move {
            tokio::select! {
                () = state.follow() => {}
                _ = shutdown.requested() => {}
            }
        })
    }
}
