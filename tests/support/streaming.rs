//! A minimal Milvus streaming client. It watches the pchannel assignments on a Roost node, and appends to a pchannel on
//! the streaming node that owns it.

use std::collections::BTreeMap;
use std::time::Duration;

use roost_sim::{CREATE_PRODUCER, producer_metadata};
use roost_state_machine::pb::messages::Message;
use roost_state_machine::pb::streaming::assignment_discover_response::Response as Discovered;
use roost_state_machine::pb::streaming::produce_message_response::Response as Appended;
use roost_state_machine::pb::streaming::produce_response::Response as Produced;
use roost_state_machine::pb::streaming::streaming_coord_assignment_service_client as assignment;
use roost_state_machine::pb::streaming::streaming_node_handler_service_client::StreamingNodeHandlerServiceClient;
use roost_state_machine::pb::streaming::{
    AssignmentDiscoverRequest, AssignmentDiscoverResponse, PChannelInfo, ProduceMessageRequest, ProduceRequest,
    ProduceResponse, StreamingCode, produce_request,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::Channel;
use tonic::{Request, Status, Streaming};

use super::client::channel;

/// No response takes longer unless something is broken.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// The owner of a pchannel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Owner {
    pub term: i64,
    pub server_id: i64,
    pub address: String,
}

/// A complete assignment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Assignment {
    pub version: (i64, i64),
    pub owners: BTreeMap<String, Owner>,
}

/// A stream of assignments.
pub struct Discovery {
    responses: Streaming<AssignmentDiscoverResponse>,
    /// Dropping the sender would end the stream.
    _requests: mpsc::Sender<AssignmentDiscoverRequest>,
}

impl Discovery {
    /// Opens a stream at the internal listener of a node.
    pub async fn open(internal: &str) -> Result<Self, Status> {
        Self::with_channel(channel(internal)).await
    }

    /// Opens a stream over a connection that may be shared.
    pub async fn with_channel(channel: Channel) -> Result<Self, Status> {
        let (requests, rx) = mpsc::channel(8);
        let mut client = assignment::StreamingCoordAssignmentServiceClient::new(channel);
        let responses = timed(client.assignment_discover(ReceiverStream::new(rx))).await?.into_inner();
        Ok(Discovery { responses, _requests: requests })
    }

    /// Waits for the next assignment without a time limit.
    pub async fn next(&mut self) -> Result<Assignment, Status> {
        let reply = self.responses.message().await?.ok_or_else(|| Status::unavailable("the stream ended"))?;
        let Some(Discovered::FullAssignment(full)) = reply.response else {
            return Err(Status::internal("not an assignment"));
        };
        let version = full.version_by_revision.map_or((0, 0), |version| (version.global, version.local));
        let mut owners = BTreeMap::new();
        for entry in full.assignments {
            let node = entry.node.unwrap_or_default();
            for PChannelInfo { name, term, .. } in entry.channels {
                owners.insert(name, Owner { term, server_id: node.server_id, address: node.address.clone() });
            }
        }
        Ok(Assignment { version, owners })
    }

    /// Returns the current assignment of a node.
    pub async fn fetch(internal: &str) -> Result<Assignment, Status> {
        let mut discovery = Self::open(internal).await?;
        timed(discovery.next()).await
    }
}

async fn timed<T>(call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    tokio::time::timeout(CALL_TIMEOUT, call).await.map_err(|_| Status::deadline_exceeded("no answer"))?
}

/// A stream that appends messages to one pchannel.
pub struct Producer {
    requests: mpsc::Sender<ProduceRequest>,
    responses: Streaming<ProduceResponse>,
}

/// The reason why an append failed. After `Lost`, the message may have been appended.
#[derive(Debug)]
pub enum AppendError {
    Refused(StreamingCode),
    #[allow(dead_code, reason = "only printed")]
    Lost(Status),
}

impl Producer {
    pub async fn open(pchannel: &str, owner: &Owner) -> Result<Self, Status> {
        let (requests, rx) = mpsc::channel(8);
        let info = PChannelInfo { name: pchannel.to_owned(), term: owner.term, access_mode: 0 };
        let create: AsciiMetadataValue = producer_metadata(info).parse().map_err(|_| Status::internal("base64"))?;
        let mut request = Request::new(ReceiverStream::new(rx));
        request.metadata_mut().insert(CREATE_PRODUCER, create);
        request.metadata_mut().insert("serverid", owner.server_id.into());
        let mut client = StreamingNodeHandlerServiceClient::new(channel(&owner.address));
        let mut responses = timed(client.produce(request)).await?.into_inner();
        match timed(responses.message()).await?.and_then(|reply| reply.response) {
            Some(Produced::Create(_)) => Ok(Producer { requests, responses }),
            other => Err(Status::internal(format!("not created: {other:?}"))),
        }
    }

    /// Appends a message and returns its offset.
    pub async fn append(&mut self, payload: &[u8]) -> Result<u64, AppendError> {
        let message = Some(Message { payload: payload.to_vec(), ..Message::default() });
        let produce = ProduceMessageRequest { request_id: 1, message };
        let request = ProduceRequest { request: Some(produce_request::Request::Produce(produce)) };
        // If the stream has ended, the next read returns the reason.
        let _ = self.requests.send(request).await;
        let lost = |reason: &str| AppendError::Lost(Status::unavailable(reason.to_owned()));
        let reply = match timed(self.responses.message()).await {
            Ok(reply) => reply.and_then(|reply| reply.response).ok_or_else(|| lost("the stream ended"))?,
            Err(status) => {
                let code = roost_milvus::nodes::streaming_error::streaming_code(&status);
                return Err(code.map_or(AppendError::Lost(status), AppendError::Refused));
            }
        };
        match reply {
            Produced::Produce(reply) => match reply.response {
                Some(Appended::Result(result)) => {
                    let offset = result.id.as_ref().and_then(roost_sim::message_offset);
                    offset.ok_or_else(|| lost("an invalid message id"))
                }
                Some(Appended::Error(error)) => Err(AppendError::Refused(error.code())),
                None => Err(lost("an empty answer")),
            },
            other => Err(lost(&format!("{other:?}"))),
        }
    }
}
