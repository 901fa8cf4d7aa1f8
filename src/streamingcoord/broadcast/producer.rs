//! An append stream to a pchannel's owner in one pchannel term. Many appends may be in flight; responses are matched by
//! request id. A broken stream is never reused, and its in-flight messages may or may not have been appended.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use parking_lot::Mutex;
use prost::Message as _;
use roost_milvus::nodes::milvus_channel::NodeChannel;
use roost_milvus::nodes::streaming_error::streaming_error;
use roost_state_machine::pb::messages::Message;
use roost_state_machine::pb::store;
use roost_state_machine::pb::streaming::produce_message_response::Response as AppendResponse;
use roost_state_machine::pb::streaming::produce_request::Request as RequestKind;
use roost_state_machine::pb::streaming::produce_response::Response as ResponseKind;
use roost_state_machine::pb::streaming::streaming_node_handler_service_client::StreamingNodeHandlerServiceClient;
use roost_state_machine::pb::streaming::{
    CloseProducerRequest, CreateProducerRequest, PChannelInfo, ProduceMessageRequest, ProduceMessageResponseResult,
    ProduceRequest, ProduceResponse, StreamingCode, StreamingError,
};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::task::AbortHandle;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::AsciiMetadataValue;
use tonic::{Request, Status, Streaming};

use crate::limits;

/// How long a node may take to open a stream.
pub(super) const OPEN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for a response to an append or to any earlier one. This exceeds Milvus' 15 s session TTL, so a hung
/// node loses its channel before the message is resent, and cannot append a late duplicate.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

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
pub(super) enum ProduceError {
    #[error("no node owns {0}")]
    NoOwner(String),
    #[error("this node does not lead any more")]
    NotLeader,
    #[error("could not read the tables: {0}")]
    Storage(#[from] std::io::Error),
    /// The node is unreachable, or the stream broke.
    #[error("{pchannel} at {address}: {reason}")]
    Broken { pchannel: String, address: String, reason: String },
    #[error("{pchannel} at {address} refused: {}: {}", .error.code().as_str_name(), .error.cause)]
    Refused { pchannel: String, address: String, error: StreamingError },
}

impl ProduceError {
    /// Whether a retry would fail on any node. Milvus' proxies treat the same codes as non-retriable.
    pub(super) fn is_permanent(&self) -> bool {
        let ProduceError::Refused { error, .. } = self else { return false };
        matches!(
            error.code(),
            StreamingCode::Unrecoverable
                | StreamingCode::InvaildArgument
                | StreamingCode::ReplicateViolation
                | StreamingCode::IgnoredOperation
        )
    }

    /// Whether the node replied that it does not own the pchannel in this term.
    pub(super) fn is_not_owner(&self) -> bool {
        let ProduceError::Refused { error, .. } = self else { return false };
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
type Waiters = Mutex<Option<BTreeMap<i64, oneshot::Sender<AppendOutcome>>>>;

/// An append that has been sent and awaits its response.
pub(super) struct PendingAppend {
    id: i64,
    response: oneshot::Receiver<AppendOutcome>,
}

/// An open stream to one owner.
pub(super) struct Producer {
    pub(super) owner: Owner,
    requests: mpsc::Sender<ProduceRequest>,
    /// Waiting callers by request id; `None` once the stream is closed.
    waiters: Arc<Waiters>,
    last_id: Mutex<i64>,
    is_stale: AtomicBool,
    /// Has no permits, and is closed with the stream.
    closing: Semaphore,
    recv_task: AbortHandle,
    /// Held so that a dedicated connection is reset when the stream is dropped.
    _connection: NodeChannel,
}

impl Producer {
    pub(super) async fn open(connection: NodeChannel, owner: Owner) -> Result<Self, ProduceError> {
        let opening = tokio::time::timeout(OPEN_TIMEOUT, Self::create(connection.clone(), &owner));
        let result = opening.await.unwrap_or_else(|_| Err(owner.stream_error("no answer in time")));
        let result = result.map_err(|error| match error {
            // A restarted node reuses its predecessor's address and returns this code until the old session expires.
            ProduceError::Refused { error, .. } if error.code() == StreamingCode::IgnoredOperation => {
                owner.stream_error(error.cause)
            }
            other => other,
        });
        let (requests, responses) = result?;
        let waiters = Arc::new(Mutex::new(Some(BTreeMap::new())));
        let recv_task = tokio::spawn(recv_loop(responses, waiters.clone())).abort_handle();
        let is_stale = AtomicBool::new(false);
        Ok(Producer {
            owner,
            requests,
            waiters,
            last_id: Mutex::new(0),
            is_stale,
            closing: Semaphore::new(0),
            recv_task,
            _connection: connection,
        })
    }

    async fn create(
        connection: NodeChannel,
        owner: &Owner,
    ) -> Result<(mpsc::Sender<ProduceRequest>, Streaming<ProduceResponse>), ProduceError> {
        let (requests, receiver) = mpsc::channel(limits::APPEND_CONCURRENCY);
        let mut request = Request::new(ReceiverStream::new(receiver));
        let info = PChannelInfo { name: owner.pchannel.clone(), term: owner.term, access_mode: owner.access_mode };
        let create = BASE64_STANDARD.encode(CreateProducerRequest { pchannel: Some(info) }.encode_to_vec());
        let create: AsciiMetadataValue = create.parse().map_err(|error| owner.stream_error(error))?;
        request.metadata_mut().insert(CREATE_PRODUCER, create);
        let mut client = StreamingNodeHandlerServiceClient::new(connection);
        let mut responses = client.produce(request).await.map_err(|status| owner.status_error(&status))?.into_inner();
        match responses.message().await.map_err(|status| owner.status_error(&status))?.and_then(|frame| frame.response)
        {
            Some(ResponseKind::Create(_)) => Ok((requests, responses)),
            _ => Err(owner.stream_error("unexpected first reply")),
        }
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_stale.load(Ordering::Relaxed) || self.requests.is_closed() || self.waiters.lock().is_none()
    }

    /// Queues a message after all earlier ones, without waiting for the response.
    pub(super) async fn send(&self, message: Message) -> Result<PendingAppend, ProduceError> {
        let closed = || self.owner.stream_error("the stream is closed");
        // A hung node keeps the queue full, also after it has lost the channel.
        let permit = tokio::select! {
            permit = self.requests.reserve() => permit.map_err(|_| closed())?,
            _ = self.closing.acquire() => return Err(closed()),
            () = tokio::time::sleep(RESPONSE_TIMEOUT) => {
                return Err(self.owner.stream_error("too many appends in flight"));
            }
        };
        let (sender, response) = oneshot::channel();
        let id = {
            let mut last_id = self.last_id.lock();
            *last_id = last_id.wrapping_add(1);
            *last_id
        };
        self.waiters.lock().as_mut().ok_or_else(closed)?.insert(id, sender);
        let produce = ProduceMessageRequest { request_id: id, message: Some(message) };
        permit.send(ProduceRequest { request: Some(RequestKind::Produce(produce)) });
        Ok(PendingAppend { id, response })
    }

    /// Waits for the node's response. Any failure other than a rejection of this message closes the stream.
    pub(super) async fn recv(&self, mut append: PendingAppend) -> Result<ProduceMessageResponseResult, ProduceError> {
        let reason = loop {
            let ahead = self.pending_before(append.id);
            match tokio::time::timeout(RESPONSE_TIMEOUT, &mut append.response).await {
                Ok(Ok(outcome)) => return outcome.map_err(|error| self.on_rejection(error)),
                Ok(Err(_)) => break "the stream broke",
                Err(_) if self.pending_before(append.id) < ahead => {}
                Err(_) => break "no answer to an append in time",
            }
        };
        self.close();
        Err(self.owner.stream_error(reason))
    }

    fn pending_before(&self, id: i64) -> usize {
        self.waiters.lock().as_ref().map_or(0, |waiters| waiters.range(..id).count())
    }

    fn on_rejection(&self, error: StreamingError) -> ProduceError {
        let rejection = self.owner.rejection(error);
        if rejection.is_not_owner() {
            // The next attempt opens a new stream, which shows why the node refused.
            self.is_stale.store(true, Ordering::Relaxed);
        }
        rejection
    }

    /// Closes the stream. All waiting callers get an error.
    pub(super) fn close(&self) {
        *self.waiters.lock() = None;
        self.closing.close();
        self.recv_task.abort();
    }
}

impl Drop for Producer {
    fn drop(&mut self) {
        let close = ProduceRequest { request: Some(RequestKind::Close(CloseProducerRequest {})) };
        // A node that is too slow to receive the request sees the stream end.
        let _ = self.requests.try_send(close);
        self.recv_task.abort();
    }
}

impl Owner {
    pub(super) fn stream_error(&self, reason: impl ToString) -> ProduceError {
        let pchannel = self.pchannel.clone();
        let address = self.node.address.clone();
        ProduceError::Broken { pchannel, address, reason: reason.to_string() }
    }

    fn rejection(&self, error: StreamingError) -> ProduceError {
        ProduceError::Refused { pchannel: self.pchannel.clone(), address: self.node.address.clone(), error }
    }

    fn status_error(&self, status: &Status) -> ProduceError {
        streaming_error(status).map_or_else(|| self.stream_error(status), |error| self.rejection(error))
    }
}

/// Dispatches responses to the waiting callers until the stream ends.
async fn recv_loop(mut responses: Streaming<ProduceResponse>, waiters: Arc<Waiters>) {
    while let Ok(Some(frame)) = responses.message().await {
        let response = match frame.response {
            Some(ResponseKind::Produce(response)) => response,
            Some(ResponseKind::Close(_)) => break,
            // Rate limits concern only inserts and deletes, and newer nodes may send frames that are unknown here.
            Some(ResponseKind::RateLimit(_) | ResponseKind::Create(_)) | None => continue,
        };
        let sender = waiters.lock().as_mut().and_then(|waiters| waiters.remove(&response.request_id));
        let outcome = match response.response {
            Some(AppendResponse::Result(result)) => Ok(result),
            Some(AppendResponse::Error(error)) => Err(error),
            None => Err(StreamingError { code: StreamingCode::Unknown.into(), cause: "an empty answer".to_owned() }),
        };
        if let Some(sender) = sender {
            // The caller may have stopped waiting.
            let _ = sender.send(outcome);
        }
    }
    *waiters.lock() = None;
}
