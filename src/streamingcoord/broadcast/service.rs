//! StreamingCoordBroadcastService, on the leader. A caller's message becomes a task, and the caller waits until every
//! vchannel has it. Nodes acknowledge the messages that they have consumed.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use prost::Message as _;
use roost_core::cluster::call::Call;
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::metastore::{Metastore, reply};
use roost_core::cluster::method_table::{Api, MethodTable, Row};
use roost_core::cluster::replica::{self, Replica};
use roost_core::cluster::retry;
use roost_core::error::Rejection;
use roost_core::nodes::streaming_error::refusal;
use roost_core::pb::messages::MessageType;
use roost_core::pb::store;
use roost_core::pb::streaming::streaming_coord_broadcast_service_server::StreamingCoordBroadcastService;
use roost_core::pb::streaming::{
    AckedCheckpoint, BroadcastAckRequest, BroadcastAckResponse, BroadcastRequest, BroadcastResponse,
    ProduceMessageResponseResult, StreamingCode,
};
use roost_core::state::broadcast::{Acked, is_later_copy};
use roost_core::state::keyspace::KeyspaceReply;
use roost_core::state::{BroadcastCommand, BroadcastReply, Command, Reply, View, orphan};
use roost_core::trace::{self, Phase};
use tonic::{Request, Response, Status};

use super::progress::{BroadcastProgress, Results, Visibility};
use super::request::{self, Acknowledgement};

/// How often a caller reads the replicated state, because old results are dropped from memory.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// The gRPC service; cheap to clone.
#[derive(Clone)]
pub struct BroadcastService {
    pub metastore: Metastore,
    pub replica: Arc<dyn Replica>,
    pub board: Arc<BroadcastProgress>,
    /// The name of this cluster in configurations of replication.
    pub cluster: String,
}

impl BroadcastService {
    async fn submit(&self, call: &Call, asked: BroadcastRequest) -> Result<BroadcastResponse, CallError> {
        let message = asked.message.ok_or_else(|| Rejection::invalid("there is no message"))?;
        let submit = request::submission(message)?;
        let channels = submit.vchannels.len();
        let command = Command::Broadcast(BroadcastCommand::Submit(submit));
        let submitted = reply!(Reply::Broadcast(BroadcastReply::Submitted { id }) => id);
        let id = self.metastore.propose(call, command, submitted).await?;
        let results = self.results(id, channels, call.answer_by()).await?;
        Ok(BroadcastResponse { results, broadcast_id: id.unsigned_abs() })
    }

    /// Waits until the message has been appended to all of its vchannels.
    pub(super) async fn results(&self, id: i64, channels: usize, deadline: Instant) -> Result<Results, CallError> {
        let _phase = trace::enter(Phase::Wal);
        let (mut changes, mut leadership) = (self.board.changes(), self.replica.leadership());
        // An earlier copy of this call may have finished the task already.
        let (mut look_at_facts, mut is_deleted) = (true, false);
        loop {
            changes.borrow_and_update();
            if !leadership.borrow_and_update().is_self {
                // The next leader continues the task, and the caller finds it again under the same request id.
                return Err(CallError::Retry(replica::Error::Unknown("another node leads now".into())));
            }
            let error = match self.board.look(id, channels) {
                Visibility::Complete(results) => return Ok(results),
                Visibility::Abandoned(why) => {
                    let detail = format!("broadcast {id} was cancelled: {why}");
                    return Err(CallError::Committed(Rejection::Unavailable { detail }));
                }
                // The broadcast was delivered and deleted, or abandoned by an earlier leader or an interrupted call.
                Visibility::Going(_) | Visibility::Over(_) if is_deleted => {
                    let detail = format!("broadcast {id} is not remembered any more");
                    return Err(CallError::Committed(Rejection::OutcomeUnknown { detail }));
                }
                Visibility::Going(error) | Visibility::Abandoning(error) => error,
                Visibility::Over(error) => {
                    look_at_facts = true;
                    error
                }
            };
            if std::mem::take(&mut look_at_facts) && !is_deleted {
                match self.replica.view()?.broadcasts().task(id)? {
                    Some(task) if task.left() == 0 => return Ok(stored(&task)),
                    Some(_) => {}
                    // The reason may have been recorded since the look above.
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
                () = tokio::time::sleep(LOOK_EVERY) => look_at_facts = true,
                () = tokio::time::sleep_until(deadline.into()) => {
                    let why = error.map(|error| format!(": {error}")).unwrap_or_default();
                    let detail = format!("broadcast {id} has not reached all of its channels yet{why}");
                    return Err(CallError::unfinished(detail, id));
                }
            }
        }
    }

    /// An acknowledgement states what a WAL has. Its node repeats it for ever and reads no further, so no content of
    /// the tables may be a reason to refuse it.
    async fn acknowledge(&self, call: &Call, asked: BroadcastAckRequest) -> Result<BroadcastAckResponse, CallError> {
        let kind = asked.message.as_ref().and_then(request::kind_of);
        match request::acknowledgement(asked, &self.cluster)? {
            Acknowledgement::Own(acked) => {
                let command = news(&self.metastore.view(call).await?, kind, acked)?;
                match command {
                    Some(command @ Command::Keyspace(_)) => {
                        let done = reply!(Reply::Keyspace(KeyspaceReply::Done(_)) => ());
                        self.metastore.propose(call, command, done).await?;
                    }
                    Some(command) => {
                        let done = reply!(Reply::Broadcast(BroadcastReply::Acked { .. }) => ());
                        self.metastore.propose(call, command, done).await?;
                    }
                    None => {}
                }
            }
            Acknowledgement::Replicated(update) => {
                let command = Command::Broadcast(BroadcastCommand::Replicated(update));
                let done = reply!(Reply::Broadcast(BroadcastReply::Replicated { .. }) => ());
                match self.metastore.propose(call, command, done).await {
                    // The WAL keeps it after a promotion, and after a restore of a backup from before the replication.
                    Err(CallError::Rejected(why) | CallError::Committed(why))
                        if matches!(why, Rejection::NotSecondary | Rejection::ParameterInvalid { .. }) =>
                    {
                        tracing::warn!(%why, "ignoring a configuration of replication in a WAL");
                    }
                    outcome => outcome?,
                }
            }
            Acknowledgement::Foreign(kind) => {
                tracing::warn!(kind, "ignoring a catalogue change of the primary cluster");
            }
        }
        Ok(BroadcastAckResponse {})
    }
}

/// Returns the command for what is new in an acknowledgement. Nodes acknowledge every broadcast twice, and again
/// whenever they open a WAL; repetitions stay out of the Raft log.
fn news(view: &View<'_>, kind: Option<MessageType>, acked: Acked) -> io::Result<Option<Command>> {
    let Some(task) = view.broadcasts().task(acked.id)? else {
        // It has ended long ago, or is from after the restored backup.
        return match (kind, acked.checkpoints.first()) {
            (Some(MessageType::CreateCollection), Some((vchannel, _))) => orphan::created(view.as_ref(), vchannel),
            (Some(MessageType::DropCollection), Some((vchannel, _))) => orphan::dropped(view.as_ref(), vchannel),
            _ => Ok(None),
        };
    };
    let is_open =
        |vchannel: &String| task.channels.iter().any(|channel| channel.vchannel == *vchannel && !channel.acked);
    // The last acknowledgement finishes the task.
    let advances = task.left() == 0 || acked.checkpoints.iter().any(|(vchannel, _)| is_open(vchannel));
    let is_new = (task.is_pending() && advances) || is_later_copy(view, &task, &acked.checkpoints)?;
    Ok(is_new.then_some(Command::Broadcast(BroadcastCommand::Acked(acked))))
}

/// Returns the nodes' answers that are stored in the replicated state.
fn stored(task: &store::BroadcastTask) -> Results {
    let one = |channel: &store::BroadcastChannel| {
        let checkpoint = AckedCheckpoint::decode(channel.checkpoint.as_slice()).unwrap_or_default();
        let result = ProduceMessageResponseResult {
            id: checkpoint.message_id,
            timetick: checkpoint.time_tick,
            last_confirmed_id: checkpoint.last_confirmed_message_id,
            ..ProduceMessageResponseResult::default()
        };
        (channel.vchannel.clone(), result)
    };
    task.channels.iter().map(one).collect()
}

impl BroadcastService {
    pub const METHODS: MethodTable = MethodTable {
        service: "milvus.proto.streaming.StreamingCoordBroadcastService",
        api: Api::Internal,
        rows: &[Row::log("Broadcast").unaudited(), Row::log("Ack").unaudited()],
    };
}

#[tonic::async_trait]
impl StreamingCoordBroadcastService for BroadcastService {
    async fn broadcast(&self, request: Request<BroadcastRequest>) -> Result<Response<BroadcastResponse>, Status> {
        answer(self.submit(&Call::of(&request)?, request.into_inner()).await)
    }

    async fn ack(&self, request: Request<BroadcastAckRequest>) -> Result<Response<BroadcastAckResponse>, Status> {
        answer(self.acknowledge(&Call::of(&request)?, request.into_inner()).await)
    }
}

fn answer<T>(result: Result<T, CallError>) -> Result<Response<T>, Status> {
    result.map(Response::new).map_err(refused)
}

/// Converts a failure as Milvus' streaming services do.
pub fn refused(failure: CallError) -> Status {
    let code = |rejection: &Rejection| match rejection {
        Rejection::ParameterInvalid { .. } | Rejection::ParameterTooLarge { .. } => StreamingCode::InvaildArgument,
        Rejection::QuotaExceeded { .. } => StreamingCode::ResourceAcquired,
        Rejection::NotPermitted { .. } | Rejection::NotPrimary | Rejection::NotSecondary => {
            StreamingCode::ReplicateViolation
        }
        Rejection::Unimplemented { .. } => StreamingCode::Unrecoverable,
        _ => StreamingCode::Inner,
    };
    match failure {
        CallError::Rejected(rejection) | CallError::Committed(rejection) => {
            refusal(code(&rejection), rejection.reason())
        }
        CallError::Retry(error) => retry::status(&error),
    }
}
