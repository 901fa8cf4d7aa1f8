//! A stream of appends to the node that owns a pchannel under a term. Many appends may be in flight; answers are
//! matched by number. A broken stream is not used again, and the messages in flight may or may not have been appended.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use parking_lot::Mutex;
use prost::Message as _;
use roost_core::nodes::milvus_channel::NodeChannel;
use roost_core::nodes::streaming_error::streaming_error;
use roost_core::pb::messages::Message;
use roost_core::pb::store;
use roost_core::pb::streaming::produce_message_response::Response as Outcome;
use roost_core::pb::streaming::produce_request::Request as RequestKind;
use roost_core::pb::streaming::produce_response::Response as Answer;
use roost_core::pb::streaming::streaming_node_handler_service_client::StreamingNodeHandlerServiceClient;
use roost_core::pb::streaming::{
    CloseProducerRequest, CreateProducerRequest, PChannelInfo, ProduceMessageRequest, ProduceMessageResponseResult,
    ProduceRequest, ProduceResponse, StreamingCode, StreamingError,
};
use tokio::sync::{mpsc, oneshot};
use tokio::task::AbortHandle;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::AsciiMetadataValue;
use tonic::{Request, Status, Streaming};

use std::time::Duration;

use crate::limits;

/// How long a node may take to open a stream.
const OPEN_WAIT: Duration = Duration::from_secs(10);
/// How long a node may leave an append and all earlier ones unanswered. It is longer than Milvus' session of 15 s. So a
/// node that hangs loses its channel before the message is sent again, and cannot append its copy late.
const ANSWER_WAIT: Duration = Duration::from_secs(20);

/// The metadata key of an encoded [`CreateProducerRequest`].
const CREATE_PRODUCER: &str = "create-producer";

/// The owner of a pchannel according to the replicated state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Owner {
    pub(super) pchannel: String,
    pub(super) term: i64,
    pub(super) access_mode: i32,
    pub(super) node: store::StreamingNode,
}

/// Why an append failed, as far as the client can tell.
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error("no node owns {0}")]
    NoOwner(String),
    #[error("this node does not lead any more")]
    Deposed,
    #[error("could not read the tables: {0}")]
    Tables(#[from] std::io::Error),
    /// The node is unreachable, or the stream broke.
    #[error("{pchannel} at {address}: {reason}")]
    Broken { pchannel: String, address: String, reason: String },
    #[error("{pchannel} at {address} refused: {}: {}", .error.code().as_str_name(), .error.cause)]
    Refused { pchannel: String, address: String, error: StreamingError },
}

impl Error {
    /// Whether every node would refuse the message again. Milvus' proxies give up on the same codes.
    pub(super) fn is_final(&self) -> bool {
        let Error::Refused { error, .. } = self else { return false };
        matches!(
            error.code(),
            StreamingCode::Unrecoverable
                | StreamingCode::InvaildArgument
                | StreamingCode::ReplicateViolation
                | StreamingCode::IgnoredOperation
        )
    }

    /// Whether the node answered that it does not have the pchannel under this term.
    pub(super) fn is_not_owner(&self) -> bool {
        let Error::Refused { error, .. } = self else { return false };
        matches!(
            error.code(),
            StreamingCode::ChannelNotExist
                | StreamingCode::ChannelFenced
                | StreamingCode::OnShutdown
                | StreamingCode::UnmatchedChannelTerm
        )
    }
}

type AppendOutcome = Result<ProduceMessageResponseResult, StreamingError>;
type Waiting = Mutex<Option<BTreeMap<i64, oneshot::Sender<AppendOutcome>>>>;

/// An append that was sent.
pub(super) struct SentAppend {
    number: i64,
    answer: oneshot::Receiver<AppendOutcome>,
}

/// An open stream to one owner.
pub(super) struct Producer {
    pub(super) owner: Owner,
    requests: mpsc::Sender<ProduceRequest>,
    /// Waiting callers by the number of their append; `None` when the stream is closed.
    waiting: Arc<Waiting>,
    next: Mutex<i64>,
    is_retired: AtomicBool,
    pump: AbortHandle,
    /// A connection of its own is reset when the stream is dropped.
    _connection: NodeChannel,
}

impl Producer {
    /// Opens a stream on a connection to the owner.
    pub(super) async fn open(connection: NodeChannel, owner: Owner) -> Result<Self, Error> {
        let opening = tokio::time::timeout(OPEN_WAIT, Self::create(connection.clone(), &owner));
        let created = opening.await.unwrap_or_else(|_| Err(owner.broken("no answer in time")));
        let created = created.map_err(|error| match error {
            // A restarted node has its predecessor's address, and answers like this until the old session has ended.
            Error::Refused { error, .. } if error.code() == StreamingCode::IgnoredOperation => {
                owner.broken(error.cause)
            }
            other => other,
        });
        let (requests, answers) = created?;
        let waiting = Arc::new(Mutex::new(Some(BTreeMap::new())));
        let pump = tokio::spawn(pump(answers, waiting.clone())).abort_handle();
        let is_retired = AtomicBool::new(false);
        Ok(Producer { owner, requests, waiting, next: Mutex::new(0), is_retired, pump, _connection: connection })
    }

    async fn create(
        connection: NodeChannel,
        owner: &Owner,
    ) -> Result<(mpsc::Sender<ProduceRequest>, Streaming<ProduceResponse>), Error> {
        let (requests, receiver) = mpsc::channel(limits::APPENDS_AT_ONCE);
        let mut request = Request::new(ReceiverStream::new(receiver));
        let info = PChannelInfo { name: owner.pchannel.clone(), term: owner.term, access_mode: owner.access_mode };
        let create = BASE64_STANDARD.encode(CreateProducerRequest { pchannel: Some(info) }.encode_to_vec());
        let create: AsciiMetadataValue = create.parse().map_err(|error| owner.broken(error))?;
        request.metadata_mut().insert(CREATE_PRODUCER, create);
        let mut client = StreamingNodeHandlerServiceClient::new(connection);
        let mut answers = client.produce(request).await.map_err(|status| owner.refused(&status))?.into_inner();
        match answers.message().await.map_err(|status| owner.refused(&status))?.and_then(|answer| answer.response) {
            Some(Answer::Create(_)) => Ok((requests, answers)),
            _ => Err(owner.broken("unexpected first reply")),
        }
    }

    pub(super) fn is_over(&self) -> bool {
        self.is_retired.load(Ordering::Relaxed) || self.requests.is_closed() || self.waiting.lock().is_none()
    }

    /// Sends a message behind all earlier ones.
    pub(super) async fn send(&self, message: Message) -> Result<SentAppend, Error> {
        let over = || self.owner.broken("the stream is over");
        let place = tokio::time::timeout(ANSWER_WAIT, self.requests.reserve());
        let place = place.await.map_err(|_| self.owner.broken("too many appends in flight"))?.map_err(|_| over())?;
        let (sender, answer) = oneshot::channel();
        let number = {
            let mut next = self.next.lock();
            *next = next.wrapping_add(1);
            *next
        };
        self.waiting.lock().as_mut().ok_or_else(over)?.insert(number, sender);
        let produce = ProduceMessageRequest { request_id: number, message: Some(message) };
        place.send(ProduceRequest { request: Some(RequestKind::Produce(produce)) });
        Ok(SentAppend { number, answer })
    }

    /// Waits for the node's answer. Any failure closes the stream, unless the node rejects this message.
    pub(super) async fn answer(&self, mut sent: SentAppend) -> Result<ProduceMessageResponseResult, Error> {
        let why = loop {
            let ahead = self.unanswered_before(sent.number);
            match tokio::time::timeout(ANSWER_WAIT, &mut sent.answer).await {
                Ok(Ok(outcome)) => return outcome.map_err(|error| self.rejected(error)),
                Ok(Err(_)) => break "the stream broke",
                Err(_) if self.unanswered_before(sent.number) < ahead => {}
                Err(_) => break "no answer to an append in time",
            }
        };
        self.end();
        Err(self.owner.broken(why))
    }

    fn unanswered_before(&self, number: i64) -> usize {
        self.waiting.lock().as_ref().map_or(0, |waiting| waiting.range(..number).count())
    }

    fn rejected(&self, error: StreamingError) -> Error {
        let refusal = self.owner.refusal(error);
        if refusal.is_not_owner() {
            // The next attempt opens a new stream, which shows why the node refused.
            self.is_retired.store(true, Ordering::Relaxed);
        }
        refusal
    }

    /// Closes the stream. All waiting callers get an error.
    pub(super) fn end(&self) {
        *self.waiting.lock() = None;
        self.pump.abort();
    }
}

impl Drop for Producer {
    fn drop(&mut self) {
        let close = ProduceRequest { request: Some(RequestKind::Close(CloseProducerRequest {})) };
        // A node that is too slow to receive the request sees the stream end.
        let _ = self.requests.try_send(close);
        self.pump.abort();
    }
}

impl Owner {
    pub(super) fn broken(&self, reason: impl ToString) -> Error {
        let (pchannel, address) = (self.pchannel.clone(), self.node.address.clone());
        Error::Broken { pchannel, address, reason: reason.to_string() }
    }

    fn refusal(&self, error: StreamingError) -> Error {
        Error::Refused { pchannel: self.pchannel.clone(), address: self.node.address.clone(), error }
    }

    fn refused(&self, status: &Status) -> Error {
        streaming_error(status).map_or_else(|| self.broken(status), |error| self.refusal(error))
    }
}

/// Passes answers to the callers that wait for them, until the stream ends.
async fn pump(mut answers: Streaming<ProduceResponse>, waiting: Arc<Waiting>) {
    while let Ok(Some(frame)) = answers.message().await {
        let answer = match frame.response {
            Some(Answer::Produce(answer)) => answer,
            Some(Answer::Close(_)) => break,
            // Rate limits concern only inserts and deletes, and newer nodes may send frames that are unknown here.
            Some(Answer::RateLimit(_) | Answer::Create(_)) | None => continue,
        };
        let sender = waiting.lock().as_mut().and_then(|waiting| waiting.remove(&answer.request_id));
        let outcome = match answer.response {
            Some(Outcome::Result(result)) => Ok(result),
            Some(Outcome::Error(error)) => Err(error),
            None => Err(StreamingError { code: StreamingCode::Unknown.into(), cause: "an empty answer".to_owned() }),
        };
        if let Some(sender) = sender {
            // The caller may have stopped waiting.
            let _ = sender.send(outcome);
        }
    }
    *waiting.lock() = None;
}
