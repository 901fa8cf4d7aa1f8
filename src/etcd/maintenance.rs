//! etcd's Maintenance service: member status, alarms, hashes, snapshots and leader transfer.

use std::sync::Arc;

use roost_admin::{AdminNode, KeyHistory};
use roost_cluster::call::Call;
use roost_cluster::method_table::{ApiKind, MethodSpec, MethodTable};
use roost_cluster::rpc::AuthProof;
use roost_raft::snapshot::SealWriter;
use roost_state_machine::limits;
use roost_state_machine::pb::admin::{AlarmDisarmRequest, LeaderTransferRequest, NodeState, NodeStatus, Role};
use roost_state_machine::pb::etcd::api::alarm_request::AlarmAction;
use roost_state_machine::pb::etcd::api::maintenance_server::Maintenance;
use roost_state_machine::pb::etcd::api::*;
use roost_state_machine::state::keyspace;
use tokio::sync::Semaphore;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::admin_client::{AdminStub, LeaderAdmin, to_etcd};
use super::error::{BAD_TRANSFEREE, NO_LEADER, NOT_LEADER, TOO_MANY_REQUESTS};
use super::error::{RpcResult, SECRET_REQUIRED};
use super::keyspace::{EtcdKeyspace, ReadCost};

/// The etcd version that Roost emulates. Clients use it to decide which calls they may make.
pub const VERSION: &str = "3.5.21";
/// etcd's cluster version always has patch level 0.
pub const CLUSTER_VERSION: &str = "3.5.0";
const STORAGE_VERSION: &str = "3.5";

#[derive(Clone)]
pub struct MaintenanceService {
    node: Arc<dyn AdminNode>,
    keyspace: EtcdKeyspace,
    admin: LeaderAdmin,
    snapshot_permits: Arc<Semaphore>,
}

impl MaintenanceService {
    pub fn new(node: Arc<dyn AdminNode>, keyspace: EtcdKeyspace, admin: LeaderAdmin) -> Self {
        MaintenanceService {
            node,
            keyspace,
            admin,
            snapshot_permits: Arc::new(Semaphore::new(limits::SNAPSHOT_SAVES_MAX)),
        }
    }

    fn node_status(&self) -> Result<NodeStatus, Status> {
        self.node.status().map_err(|error| to_etcd(error.into()))
    }

    fn header(&self) -> Option<ResponseHeader> {
        Some(self.keyspace.headers().build(0))
    }

    fn matching_alarms(&self, request: &AlarmRequest) -> Vec<AlarmMember> {
        let matches = |alarm: &AlarmMember| {
            (request.member_id == 0 || request.member_id == alarm.member_id)
                && (request.alarm == AlarmType::None as i32 || request.alarm == alarm.alarm)
        };
        self.alarms().filter(matches).collect()
    }

    fn alarms(&self) -> impl Iterator<Item = AlarmMember> {
        self.keyspace.alarms().into_iter().filter_map(|alarm| to_etcd_alarm(&alarm.kind.to_string(), alarm.node))
    }

    pub const METHODS: MethodTable = MethodTable {
        service: "etcdserverpb.Maintenance",
        api: ApiKind::Etcd,
        methods: &[
            MethodSpec::local("Alarm").allow_milvus_nodes(),
            MethodSpec::local("Status").unaudited().allow_milvus_nodes(),
            MethodSpec::local("Defragment"),
            MethodSpec::local("Hash").unaudited(),
            MethodSpec::local("HashKV").unaudited(),
            MethodSpec::local("Snapshot").finite_stream(),
            MethodSpec::local("MoveLeader"),
            MethodSpec::local("Downgrade"),
        ],
    };
}

#[tonic::async_trait]
impl Maintenance for MaintenanceService {
    async fn status(&self, _: Request<StatusRequest>) -> RpcResult<StatusResponse> {
        let status = self.node_status()?;
        let db_size = i64::try_from(self.node.stored_bytes()).unwrap_or(i64::MAX);
        let errors =
            self.alarms().map(|alarm| format!("memberID:{} alarm:{} ", alarm.member_id, alarm_name(alarm.alarm)));
        let local = status.members.iter().find(|member| member.id == status.node_id);
        Ok(Response::new(StatusResponse {
            header: Some(self.keyspace.header()?),
            version: VERSION.to_owned(),
            db_size,
            db_size_in_use: db_size,
            leader: status.leader.unwrap_or(0),
            raft_index: status.committed_index,
            raft_term: status.term,
            raft_applied_index: status.applied_index,
            errors: errors.collect(),
            is_learner: local.is_some_and(|member| member.role() == Role::Learner),
            storage_version: STORAGE_VERSION.to_owned(),
            ..StatusResponse::default()
        }))
    }

    /// Lists or disarms alarms. Only the node that detects a problem raises an alarm.
    async fn alarm(&self, request: Request<AlarmRequest>) -> RpcResult<AlarmResponse> {
        let is_milvus = request.extensions().get() == Some(&AuthProof::Milvus);
        let deadline = Call::from_request(&request)?.deadline;
        let request = request.into_inner();
        if AlarmType::try_from(request.alarm).is_err() {
            return Err(Status::invalid_argument("etcdserver: unknown alarm"));
        }
        let alarms = match AlarmAction::try_from(request.action) {
            Ok(AlarmAction::Get) => self.matching_alarms(&request),
            Ok(_) if is_milvus => return Err(SECRET_REQUIRED.into()),
            Ok(AlarmAction::Activate) => {
                return Err(Status::failed_precondition(
                    "etcdserver: Roost's nodes raise alarms by themselves; they can be disarmed, not activated",
                ));
            }
            Ok(AlarmAction::Deactivate) => {
                let disarm =
                    AlarmDisarmRequest { kind: alarm_name(request.alarm).to_owned(), node_id: request.member_id };
                let rpc = |mut client: AdminStub| {
                    let disarm = disarm.clone();
                    async move { client.alarm_disarm(disarm).await }
                };
                let response = self.admin.call(deadline, rpc).await.map_err(to_etcd)?;
                response.alarms.iter().filter_map(|alarm| to_etcd_alarm(&alarm.kind, alarm.node_id)).collect()
            }
            Err(_) => return Err(Status::invalid_argument("etcdserver: unknown alarm action")),
        };
        Ok(Response::new(AlarmResponse { header: self.header(), alarms }))
    }

    async fn defragment(&self, _: Request<DefragmentRequest>) -> RpcResult<DefragmentResponse> {
        tracing::info!("defragment has no effect: RocksDB reclaims space in its own compactions, without a pause");
        Ok(Response::new(DefragmentResponse { header: self.header() }))
    }

    /// Returns a hash of all replicated state except history. It is equal on members that have applied the same
    /// entries.
    async fn hash(&self, _: Request<HashRequest>) -> RpcResult<HashResponse> {
        let status = self.node_status()?;
        let hash = status.state_hash.first_chunk().map_or(0, |first| u32::from_be_bytes(*first));
        Ok(Response::new(HashResponse { header: Some(self.keyspace.header()?), hash }))
    }

    /// Hashes the MVCC history up to a revision. It takes no read barrier, so the hash reflects this member's state.
    async fn hash_kv(&self, request: Request<HashKvRequest>) -> RpcResult<HashKvResponse> {
        let call = Call::from_request(&request)?;
        let revision = request.get_ref().revision;
        let query = move |read: &dyn roost_raft::kv::Read| keyspace::hash(read, revision);
        let result = self.keyspace.read(&call, false, ReadCost::History, query).await?;
        Ok(Response::new(HashKvResponse {
            header: Some(self.keyspace.headers().build(result.current_revision)),
            hash: result.hash,
            compact_revision: result.compact_revision,
            hash_revision: if revision > 0 { revision } else { result.current_revision },
        }))
    }

    type SnapshotStream = ReceiverStream<Result<SnapshotResponse, Status>>;

    /// Streams this member's state in Roost's snapshot format, followed by the checksum that etcd's clients verify.
    async fn snapshot(&self, _: Request<SnapshotRequest>) -> RpcResult<Self::SnapshotStream> {
        let permit = self.snapshot_permits.clone().try_acquire_owned().map_err(|_| TOO_MANY_REQUESTS.status())?;
        let source = self.node.pin_snapshot(KeyHistory::Included).await.map_err(|error| to_etcd(error.into()))?;
        if source.begin.may_be_stale {
            return Err(NO_LEADER.status());
        }
        let header = self.header();
        let message =
            move |blob| SnapshotResponse { header, blob, version: VERSION.to_owned(), ..SnapshotResponse::default() };
        let blobs = roost_admin::stream(permit, message, move |chunks| {
            let mut writer = SealWriter::new(chunks);
            (source.write)(&mut writer)?;
            writer.finish()
        });
        Ok(Response::new(ReceiverStream::new(blobs)))
    }

    /// Transfers leadership. As in etcd, only the leader accepts this call.
    async fn move_leader(&self, request: Request<MoveLeaderRequest>) -> RpcResult<MoveLeaderResponse> {
        let deadline = Call::from_request(&request)?.deadline;
        let target = request.get_ref().target_id;
        let status = self.node_status()?;
        if status.state() != NodeState::Leader {
            return Err(NOT_LEADER.into());
        }
        if !status.members.iter().any(|member| member.id == target && member.role() == Role::Voter) {
            return Err(BAD_TRANSFEREE.into());
        }
        let rpc = |mut client: AdminStub| async move {
            client.leader_transfer(LeaderTransferRequest { to: Some(target), timeout_ms: 0 }).await
        };
        self.admin.call(deadline, rpc).await.map_err(to_etcd)?;
        Ok(Response::new(MoveLeaderResponse { header: self.header() }))
    }

    async fn downgrade(&self, _: Request<DowngradeRequest>) -> RpcResult<DowngradeResponse> {
        Err(Status::failed_precondition(
            "etcdserver: Roost is not downgraded by this call: a cluster's members are replaced one by one",
        ))
    }
}

/// Returns `None` for a kind that etcd does not have.
fn to_etcd_alarm(kind: &str, member_id: u64) -> Option<AlarmMember> {
    Some(AlarmMember { member_id, alarm: AlarmType::from_str_name(kind)?.into() })
}

/// Returns the alarm's name, which Roost shares with etcd. `AlarmType::None` yields "", which matches every alarm.
fn alarm_name(alarm: i32) -> &'static str {
    match AlarmType::try_from(alarm) {
        Ok(AlarmType::None) | Err(_) => "",
        Ok(kind) => kind.as_str_name(),
    }
}
