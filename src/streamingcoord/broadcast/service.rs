//! StreamingCoordBroadcastService, on the leader. A caller's message becomes a task, and the caller waits until every
//! vchannel has it. Nodes acknowledge the messages that they have consumed.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use prost::Message as _;
use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_cluster::metastore::Metastore;
use roost_cluster::method_table::{ApiKind, MethodSpec, MethodTable};
use roost_cluster::raft_node::{RaftNode, RaftNodeError};
use roost_cluster::retry;
use roost_milvus::nodes::streaming_error::streaming_status;
use roost_platform::trace::{self, CallPhase};
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::store;
use roost_state_machine::pb::streaming::streaming_coord_broadcast_service_server::StreamingCoordBroadcastService;
use roost_state_machine::pb::streaming::{
    AckedCheckpoint, BroadcastAckRequest, BroadcastAckResponse, BroadcastRequest, BroadcastResponse,
    ProduceMessageResponseResult, StreamingCode,
};
use roost_state_machine::state::keyspace::KeyspaceReply;
use roost_state_machine::state::streaming::broadcast::{AckBroadcast, is_newer_duplicate};
use roost_state_machine::state::streaming::orphan;
use roost_state_machine::state::streaming::replayed_drop::{self, WalChange};
use roost_state_machine::state::{Command, Reply, View};
use tonic::{Request, Response, Status};

use super::progress::{AppendResults, BroadcastProgress, BroadcastStatus};
use super::request::{self, Acknowledgement, VChannelChange};

/// How often a waiting caller polls the replicated state, because old results are evicted from memory.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub struct BroadcastService {
    pub metastore: Metastore,
    pub raft: Arc<dyn RaftNode>,
    pub progress: Arc<BroadcastProgress>,
    /// This cluster's id in replication configurations.
    pub cluster: String,
}

impl BroadcastService {
    async fn submit(&self, call: &Call, request: BroadcastRequest) -> Result<BroadcastResponse, CallError> {
        let message = request.message.ok_or_else(|| Rejection::invalid("there is no message"))?;
        let submit = request::parse_broadcast(message)?;
        let channels = submit.vchannels.len();
        let id = self.metastore.propose(call, submit).await?.id;
        let results = self.wait_for_results(id, channels, call.reply_deadline()).await?;
        Ok(BroadcastResponse { results, broadcast_id: id.unsigned_abs() })
    }

    /// Waits until the message has been appended to all of its vchannels.
    pub(super) async fn wait_for_results(
        &self,
        id: i64,
        channels: usize,
        deadline: Instant,
    ) -> Result<AppendResults, CallError> {
        let _phase = trace::enter(CallPhase::Wal);
        let mut changes = self.progress.changes();
        let mut leadership = self.raft.leadership();
        // An earlier attempt of this call may have finished the task already.
        let mut check_state = true;
        let mut is_deleted = false;
        loop {
            changes.borrow_and_update();
            if !leadership.borrow_and_update().is_self {
                // The next leader continues the task, and the caller finds it again under the same request id.
                return Err(CallError::Retry(RaftNodeError::Unknown("another node leads now".into())));
            }
            let error = match self.progress.status(id, channels) {
                BroadcastStatus::Complete(results) => return Ok(results),
                BroadcastStatus::Abandoned(reason) => {
                    let detail = format!("broadcast {id} was cancelled: {reason}");
                    return Err(CallError::Committed(Rejection::Unavailable { detail }));
                }
                // The broadcast was delivered and deleted, or abandoned by an earlier leader or an interrupted call.
                BroadcastStatus::Running(_) | BroadcastStatus::Finished(_) if is_deleted => {
                    let detail = format!("broadcast {id} has been deleted");
                    return Err(CallError::Committed(Rejection::OutcomeUnknown { detail }));
                }
                BroadcastStatus::Running(error) | BroadcastStatus::Abandoning(error) => error,
                BroadcastStatus::Finished(error) => {
                    check_state = true;
                    error
                }
            };
            if std::mem::take(&mut check_state) && !is_deleted {
                match self.raft.view()?.broadcasts().task(id)? {
                    Some(task) if task.unacked() == 0 => return Ok(stored_results(&task)),
                    Some(_) => {}
                    // Check again: an abandon reason may have been recorded since the status was read.
                    None => {
                        is_deleted = true;
                        continue;
                    }
                }
            }
            tokio::select! {
                // A closed channel must not end the wait, or this loop would spin once Raft has ended.
                Ok(()) = changes.changed() => {}
                Ok(()) = leadership.changed() => {}
                () = tokio::time::sleep(POLL_INTERVAL) => check_state = true,
                () = tokio::time::sleep_until(deadline.into()) => {
                    let reason = error.map(|error| format!(": {error}")).unwrap_or_default();
                    let detail = format!("broadcast {id} has not reached all of its channels yet{reason}");
                    return Err(CallError::unfinished(detail, id));
                }
            }
        }
    }

    /// Records an ack, which states what a WAL already contains. The node retries it forever and consumes nothing
    /// meanwhile, so the replicated state never rejects an ack.
    async fn acknowledge(&self, call: &Call, request: BroadcastAckRequest) -> Result<BroadcastAckResponse, CallError> {
        if let Some(follow) = request.message.as_ref().and_then(request::end_of_wal) {
            let is_news = follow.is_news(self.metastore.view(call).await?.as_ref())?;
            if is_news {
                self.metastore.propose(call, follow).await?;
            }
            return Ok(BroadcastAckResponse {});
        }
        let change = request.message.as_ref().and_then(request::vchannel_change);
        match request::parse_ack(request, &self.cluster)? {
            Acknowledgement::Local(acked) => {
                let command = ack_command(&self.metastore.view(call).await?, change, acked)?;
                if let Some(command) = command
                    && let Reply::Keyspace(KeyspaceReply::Refused(error)) =
                        self.metastore.propose(call, command).await?
                {
                    return Err(error.into_internal().into());
                }
            }
            Acknowledgement::Replicated(update) => {
                match self.metastore.propose(call, update).await {
                    // The WAL still has this message after a promotion, or after restoring a pre-replication backup.
                    Err(CallError::Rejected(reason) | CallError::Committed(reason))
                        if matches!(reason, Rejection::NotSecondary | Rejection::ParameterInvalid { .. }) =>
                    {
                        tracing::warn!(%reason, "ignoring a configuration of replication in a WAL");
                    }
                    outcome => _ = outcome?,
                }
            }
            Acknowledgement::Foreign(kind) => {
                tracing::warn!(kind, "ignoring a catalog change of the primary cluster");
            }
        }
        Ok(BroadcastAckResponse {})
    }
}

/// Returns the command to propose for an ack, or `None` if it adds nothing. Nodes acknowledge every broadcast twice,
/// and again whenever they open a WAL, so duplicates are kept out of the Raft log.
fn ack_command(view: &View<'_>, change: Option<VChannelChange>, acked: AckBroadcast) -> io::Result<Option<Command>> {
    let Some(task) = view.broadcasts().task(acked.id)? else {
        let Some((change, (vchannel, _))) = change.zip(acked.checkpoints.first()) else { return Ok(None) };
        return replay_command(view, change, vchannel);
    };
    let is_unacked =
        |vchannel: &String| task.channels.iter().any(|channel| channel.vchannel == *vchannel && !channel.acked);
    // The last acknowledgement finishes the task.
    let advances = task.unacked() == 0 || acked.checkpoints.iter().any(|(vchannel, _)| is_unacked(vchannel));
    let is_new = (task.is_pending() && advances) || is_newer_duplicate(view, &task, &acked.checkpoints)?;
    Ok(is_new.then(|| acked.into()))
}

/// An unknown broadcast finished long ago, or is newer than the restored backup. In the latter case it may have created
/// an orphan, which exists only in the WAL, or changed a vchannel that the restored state still has.
fn replay_command(view: &View<'_>, change: VChannelChange, vchannel: &str) -> io::Result<Option<Command>> {
    let read = view.as_ref();
    match change {
        VChannelChange::CreateCollection => orphan::record_command(read, vchannel),
        VChannelChange::Existing(change) if replayed_drop::is_undone(read, vchannel, change)? => {
            Ok(replayed_drop::record_command(read, vchannel, change)?.map(Command::from))
        }
        VChannelChange::Existing(WalChange::DropCollection) => orphan::remove_command(read, vchannel),
        VChannelChange::Existing(_) => Ok(None),
    }
}

/// Rebuilds the append results from the checkpoints in the replicated state.
fn stored_results(task: &store::BroadcastTask) -> AppendResults {
    let to_entry = |channel: &store::BroadcastChannel| {
        let checkpoint = AckedCheckpoint::decode(channel.checkpoint.as_slice()).unwrap_or_default();
        let result = ProduceMessageResponseResult {
            id: checkpoint.message_id,
            timetick: checkpoint.time_tick,
            last_confirmed_id: checkpoint.last_confirmed_message_id,
            ..ProduceMessageResponseResult::default()
        };
        (channel.vchannel.clone(), result)
    };
    task.channels.iter().map(to_entry).collect()
}

impl BroadcastService {
    pub const METHODS: MethodTable = MethodTable {
        service: "milvus.proto.streaming.StreamingCoordBroadcastService",
        api: ApiKind::Internal,
        methods: &[MethodSpec::write("Broadcast").unaudited(), MethodSpec::write("Ack").unaudited()],
    };
}

#[tonic::async_trait]
impl StreamingCoordBroadcastService for BroadcastService {
    async fn broadcast(&self, request: Request<BroadcastRequest>) -> Result<Response<BroadcastResponse>, Status> {
        to_response(self.submit(&Call::from_request(&request)?, request.into_inner()).await)
    }

    async fn ack(&self, request: Request<BroadcastAckRequest>) -> Result<Response<BroadcastAckResponse>, Status> {
        to_response(self.acknowledge(&Call::from_request(&request)?, request.into_inner()).await)
    }
}

fn to_response<T>(result: Result<T, CallError>) -> Result<Response<T>, Status> {
    result.map(Response::new).map_err(to_streaming_status)
}

/// Converts an error to a gRPC status as Milvus' streaming services do.
pub fn to_streaming_status(error: CallError) -> Status {
    let code = |rejection: &Rejection| match rejection {
        Rejection::ParameterInvalid { .. } | Rejection::ParameterTooLarge { .. } => StreamingCode::InvaildArgument,
        Rejection::QuotaExceeded { .. } => StreamingCode::ResourceAcquired,
        Rejection::NotPermitted { .. } | Rejection::NotPrimary | Rejection::NotSecondary => {
            StreamingCode::ReplicateViolation
        }
        Rejection::Unimplemented { .. } => StreamingCode::Unrecoverable,
        _ => StreamingCode::Inner,
    };
    match error {
        CallError::Rejected(rejection) | CallError::Committed(rejection) => {
            streaming_status(code(&rejection), rejection.reason())
        }
        CallError::Retry(error) => retry::to_status(&error),
    }
}
