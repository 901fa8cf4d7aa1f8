//! The Produce and Consume RPCs of a simulated streaming node. As in Milvus, the request that creates a producer or a
//! consumer is sent in gRPC metadata, and the first response on the stream confirms it.

use std::pin::Pin;
use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use futures::Stream;
use prost::Message;
use prost_types::Any;
use roost_milvus::nodes::streaming_error::streaming_status;
use roost_state_machine::pb::messages::{self, ManualFlushExtraResponse, MessageType};
use roost_state_machine::pb::streaming::streaming_node_handler_service_server::StreamingNodeHandlerService;
use roost_state_machine::pb::streaming::{
    CloseProducerResponse, ConsumeRequest, ConsumeResponse, CreateConsumerRequest, CreateConsumerResponse,
    CreateProducerRequest, CreateProducerResponse, GetReplicateCheckpointRequest, GetReplicateCheckpointResponse,
    GetSalvageCheckpointRequest, GetSalvageCheckpointResponse, PChannelInfo, ProduceMessageRequest,
    ProduceMessageResponse, ProduceMessageResponseResult, ProduceRateLimitResponse, ProduceRequest, ProduceResponse,
    StreamingCode, StreamingError, WalRateLimitState, consume_response, produce_message_response, produce_request,
    produce_response,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status, Streaming};

use super::appends::PendingAppends;
use super::channels::OpenChannel;
use super::consume::ConsumeSession;
use super::manager::check_target;
use super::message;
use super::node::Node;
use super::shards::WalOwner;
use super::wal::WalError;
use crate::limits;

/// The metadata keys of a base64-encoded CreateProducerRequest and CreateConsumerRequest.
pub const CREATE_PRODUCER: &str = "create-producer";
pub const CREATE_CONSUMER: &str = "create-consumer";
/// The type URL of the `extra` field in the response to a manual flush.
const FLUSH_EXTRA_TYPE: &str = "type.googleapis.com/milvus.proto.messages.ManualFlushExtraResponse";

/// Encodes the [`CREATE_PRODUCER`] value with which a client opens a Produce stream.
pub fn producer_metadata(info: PChannelInfo) -> String {
    BASE64_STANDARD.encode(CreateProducerRequest { pchannel: Some(info) }.encode_to_vec())
}

/// The service of a streaming node for producers and consumers.
pub struct HandlerService {
    node: Arc<Node>,
}

type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

impl HandlerService {
    pub fn new(node: Arc<Node>) -> Self {
        HandlerService { node }
    }

    /// Returns the open pchannel that a new stream refers to.
    async fn pchannel(&self, metadata: &MetadataMap, info: Option<PChannelInfo>) -> Result<Arc<OpenChannel>, Status> {
        self.node.inject_delay().await;
        let info = info.ok_or_else(|| streaming_status(StreamingCode::InvaildArgument, "no pchannel"))?;
        Ok(check_target(&self.node, metadata)?.get(&info)?)
    }
}

fn decode_metadata<T: Message + Default>(metadata: &MetadataMap, key: &'static str) -> Result<T, Status> {
    let bytes = metadata.get(key).and_then(|value| BASE64_STANDARD.decode(value.as_bytes()).ok());
    let decoded = bytes.and_then(|bytes| T::decode(bytes.as_slice()).ok());
    decoded.ok_or_else(|| streaming_status(StreamingCode::InvaildArgument, format!("no {key} in the metadata")))
}

/// The error that ends a stream when its pchannel is closed.
pub fn fenced_error(pchannel: &OpenChannel) -> Status {
    let PChannelInfo { name, term, .. } = &pchannel.info;
    streaming_status(StreamingCode::ChannelFenced, format!("{name} is not here any more under term {term}"))
}

#[tonic::async_trait]
impl StreamingNodeHandlerService for HandlerService {
    type ProduceStream = ResponseStream<ProduceResponse>;
    type ConsumeStream = ResponseStream<ConsumeResponse>;

    async fn get_replicate_checkpoint(
        &self,
        _: Request<GetReplicateCheckpointRequest>,
    ) -> Result<Response<GetReplicateCheckpointResponse>, Status> {
        Err(streaming_status(StreamingCode::ReplicateViolation, "this cluster is no replica"))
    }

    async fn get_salvage_checkpoint(
        &self,
        _: Request<GetSalvageCheckpointRequest>,
    ) -> Result<Response<GetSalvageCheckpointResponse>, Status> {
        Ok(Response::new(GetSalvageCheckpointResponse::default()))
    }

    async fn produce(
        &self,
        request: Request<Streaming<ProduceRequest>>,
    ) -> Result<Response<Self::ProduceStream>, Status> {
        let create: CreateProducerRequest = decode_metadata(request.metadata(), CREATE_PRODUCER)?;
        let pchannel = self.pchannel(request.metadata(), create.pchannel).await?;
        if pchannel.is_read_only() {
            return Err(streaming_status(StreamingCode::InvaildArgument, "the pchannel is here for reading only"));
        }
        let (responses, rx) = mpsc::channel(limits::STREAM_QUEUE_LEN);
        let producer = Producer { node: self.node.clone(), pchannel, responses };
        tokio::spawn(producer.run(request.into_inner()));
        Ok(Response::new(Box::pin(ReceiverStream::new(rx))))
    }

    async fn consume(
        &self,
        request: Request<Streaming<ConsumeRequest>>,
    ) -> Result<Response<Self::ConsumeStream>, Status> {
        let create: CreateConsumerRequest = decode_metadata(request.metadata(), CREATE_CONSUMER)?;
        let pchannel = self.pchannel(request.metadata(), create.pchannel).await?;
        let (responses, rx) = mpsc::channel(limits::STREAM_QUEUE_LEN);
        let consumer_server_id = pchannel.server_id;
        let first = CreateConsumerResponse { consumer_server_id, ..CreateConsumerResponse::default() };
        let first = ConsumeResponse { response: Some(consume_response::Response::Create(first)) };
        // This cannot fail, because the queue is empty.
        let _ = responses.try_send(Ok(first));
        tokio::spawn(ConsumeSession::new(self.node.clone(), pchannel, responses).run(request.into_inner()));
        Ok(Response::new(Box::pin(ReceiverStream::new(rx))))
    }
}

/// Serves one Produce stream.
struct Producer {
    node: Arc<Node>,
    pchannel: Arc<OpenChannel>,
    responses: mpsc::Sender<Result<ProduceResponse, Status>>,
}

impl Producer {
    async fn run(self, mut requests: Streaming<ProduceRequest>) {
        let producer_server_id = self.pchannel.server_id;
        let create = CreateProducerResponse { producer_server_id, ..CreateProducerResponse::default() };
        self.respond(produce_response::Response::Create(create)).await;
        let mut pending = PendingAppends::default();
        let last = loop {
            let request = tokio::select! {
                biased;
                () = self.pchannel.closed() => break Err(fenced_error(&self.pchannel)),
                Some(produce) = pending.next() => {
                    self.complete_append(produce).await;
                    continue;
                }
                request = requests.message() => request,
            };
            match request.map(|request| request.map(|request| request.request)) {
                Ok(Some(Some(produce_request::Request::Produce(produce)))) => {
                    pending.push(produce, self.node.latency())
                }
                Ok(Some(None)) => break Err(streaming_status(StreamingCode::InvaildArgument, "an empty request")),
                Ok(_) | Err(_) => break Ok(produce_response::Response::Close(CloseProducerResponse {})),
            }
        };
        // As in Milvus, pending appends complete even after the client disconnects.
        while let Some(produce) = pending.next().await {
            self.complete_append(produce).await;
        }
        let _ = self.responses.send(last.map(|response| ProduceResponse { response: Some(response) })).await;
    }

    async fn complete_append(&self, produce: ProduceMessageRequest) {
        self.node.wait_unpaused().await;
        let response = Some(self.append(produce.message).await);
        if !self.node.knobs().mute {
            let reply = ProduceMessageResponse { request_id: produce.request_id, response };
            self.respond(produce_response::Response::Produce(reply)).await;
        }
    }

    async fn respond(&self, response: produce_response::Response) {
        // If the client has disconnected, the request stream ends too.
        let _ = self.responses.send(Ok(ProduceResponse { response: Some(response) })).await;
        if self.node.is_v3() {
            self.send_rate_limit().await;
        }
    }

    /// Milvus 3.0 sends its rate limit after the first response, and again whenever the limit changes.
    async fn send_rate_limit(&self) {
        let limit = ProduceRateLimitResponse { state: WalRateLimitState::Normal.into(), rate: 0 };
        let frame = ProduceResponse { response: Some(produce_response::Response::RateLimit(limit)) };
        // If the client has disconnected, the request stream ends too.
        let _ = self.responses.send(Ok(frame)).await;
    }

    async fn append(&self, message: Option<messages::Message>) -> produce_message_response::Response {
        let PChannelInfo { name, term, .. } = &self.pchannel.info;
        let is_misrouted = |message: &messages::Message| {
            message::vchannel(&message.properties).is_some_and(|vchannel| !message::belongs_to(vchannel, name))
        };
        let appended = match message {
            None => Err(WalError::new(StreamingCode::InvaildArgument, "no message")),
            Some(message) if is_misrouted(&message) => {
                Err(WalError::new(StreamingCode::InvaildArgument, format!("its vchannel is not one of {name}")))
            }
            Some(message) => {
                let owner = WalOwner { term: *term, server_id: self.pchannel.server_id };
                self.pchannel.with_ticks(|| self.pchannel.wal.produce(owner, message.clone())).await
            }
        };
        match appended {
            Ok((record, segment_ids)) => {
                let extra = ManualFlushExtraResponse { segment_ids };
                let is_manual_flush = message::kind(&record.message.properties) == Some(MessageType::ManualFlush);
                let id = record.message.id.clone();
                let result = ProduceMessageResponseResult {
                    last_confirmed_id: id.clone(),
                    id,
                    timetick: record.time_tick,
                    extra: is_manual_flush
                        .then(|| Any { type_url: FLUSH_EXTRA_TYPE.to_owned(), value: extra.encode_to_vec() }),
                    ..ProduceMessageResponseResult::default()
                };
                produce_message_response::Response::Result(result)
            }
            Err(WalError { code, cause }) => {
                produce_message_response::Response::Error(StreamingError { code: code.into(), cause })
            }
        }
    }
}
