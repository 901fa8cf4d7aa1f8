//! A fake streaming node that serves Produce over gRPC. It writes to WALs shared by all nodes and fenced by term.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use futures::Stream;
use parking_lot::Mutex;
use prost::Message as _;
use roost_milvus::nodes::streaming_error::streaming_status;
use roost_state_machine::pb::common::MessageId;
use roost_state_machine::pb::messages::{BroadcastHeader, Message};
use roost_state_machine::pb::streaming::produce_message_response::Response as AppendResponse;
use roost_state_machine::pb::streaming::produce_request::Request as RequestKind;
use roost_state_machine::pb::streaming::produce_response::Response as ResponseKind;
use roost_state_machine::pb::streaming::streaming_node_handler_service_server::{
    StreamingNodeHandlerService, StreamingNodeHandlerServiceServer,
};
use roost_state_machine::pb::streaming::*;
use roost_state_machine::state::streaming::broadcast::message;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::task::AbortHandle;
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
use tonic::transport::Server;
use tonic::{Request, Response, Status, Streaming};

/// One message in a WAL.
#[derive(Clone, Debug)]
pub struct Record {
    pub vchannel: String,
    pub broadcast_id: u64,
    pub message: Message,
}

/// By pchannel: the latest term, and the appended messages.
#[derive(Default)]
pub struct Wals(Mutex<BTreeMap<String, (i64, Vec<Record>)>>);

impl Wals {
    /// Rejects appends under older terms from now on.
    pub fn fence(&self, pchannel: &str, term: i64) {
        self.0.lock().entry(pchannel.to_owned()).or_default().0 = term;
    }

    fn append(&self, pchannel: &str, term: i64, message: Message) -> Result<i64, StreamingError> {
        let mut wals = self.0.lock();
        let (latest, records) = wals.entry(pchannel.to_owned()).or_default();
        if *latest != term {
            let cause = format!("term {latest} has it, not {term}");
            return Err(StreamingError { code: StreamingCode::ChannelFenced.into(), cause });
        }
        let header: BroadcastHeader = message::decode_header(&message.properties[message::BROADCAST_HEADER]).unwrap();
        let vchannel = message.properties[message::VCHANNEL].clone();
        records.push(Record { vchannel, broadcast_id: header.broadcast_id, message });
        Ok(records.len() as i64)
    }

    /// Returns the broadcast ids of a vchannel in WAL order, including duplicates.
    pub fn broadcast_ids(&self, vchannel: &str) -> Vec<u64> {
        let wals = self.0.lock();
        let records = wals.values().flat_map(|(_, records)| records);
        records.filter(|record| record.vchannel == vchannel).map(|record| record.broadcast_id).collect()
    }

    pub fn records(&self) -> Vec<Record> {
        self.0.lock().values().flat_map(|(_, records)| records.clone()).collect()
    }
}

#[derive(Default)]
pub struct Faults {
    /// The node appends messages and does not answer.
    pub hangs: AtomicBool,
    /// The node ignores messages.
    pub drops_messages: AtomicBool,
    /// The node denies having any channel.
    pub denies_ownership: AtomicBool,
    /// The node does not answer a request for a stream.
    pub opens_no_streams: AtomicBool,
    pub streams: AtomicU64,
}

pub struct StreamingNode {
    pub server_id: i64,
    pub address: String,
    pub faults: Arc<Faults>,
    serving: AbortHandle,
}

impl StreamingNode {
    pub async fn start(wals: Arc<Wals>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let faults = Arc::<Faults>::default();
        let service = StreamingNodeHandlerServiceServer::new(Handler { wals, faults: faults.clone() });
        let serving = Server::builder().add_service(service).serve_with_incoming(TcpListenerStream::new(listener));
        let serving = tokio::spawn(serving).abort_handle();
        StreamingNode { server_id: 0, address, faults, serving }
    }

    pub fn kill(&self) {
        self.serving.abort();
    }
}

struct Handler {
    wals: Arc<Wals>,
    faults: Arc<Faults>,
}

type ProduceResponses = Pin<Box<dyn Stream<Item = Result<ProduceResponse, Status>> + Send>>;
type ConsumeResponses = Pin<Box<dyn Stream<Item = Result<ConsumeResponse, Status>> + Send>>;

#[tonic::async_trait]
impl StreamingNodeHandlerService for Handler {
    type ProduceStream = ProduceResponses;
    type ConsumeStream = ConsumeResponses;

    async fn produce(&self, request: Request<Streaming<ProduceRequest>>) -> Result<Response<ProduceResponses>, Status> {
        let create = request.metadata().get("create-producer").unwrap().as_bytes();
        let create = CreateProducerRequest::decode(BASE64_STANDARD.decode(create).unwrap().as_slice()).unwrap();
        let PChannelInfo { name, term, .. } = create.pchannel.unwrap();
        assert_eq!(request.metadata().get("cluster").unwrap(), "by-dev");
        if self.faults.denies_ownership.load(Ordering::Relaxed) {
            return Err(streaming_status(StreamingCode::ChannelNotExist, "it is not here"));
        }
        self.faults.streams.fetch_add(1, Ordering::Relaxed);
        if self.faults.opens_no_streams.load(Ordering::Relaxed) {
            std::future::pending::<()>().await;
        }
        let (send, answers) = mpsc::channel(16);
        let wals = self.wals.clone();
        let faults = self.faults.clone();
        let mut request = request.into_inner();
        tokio::spawn(async move {
            let created = CreateProducerResponse { producer_server_id: 1, ..Default::default() };
            let _ = send.send(Ok(ProduceResponse { response: Some(ResponseKind::Create(created)) })).await;
            let mut ids = BTreeSet::new();
            while let Ok(Some(ProduceRequest { request: Some(RequestKind::Produce(produce)) })) =
                request.message().await
            {
                assert!(ids.insert(produce.request_id), "a number is used twice");
                if faults.drops_messages.load(Ordering::Relaxed) {
                    continue;
                }
                let outcome = match wals.append(&name, term, produce.message.unwrap()) {
                    Ok(place) => AppendResponse::Result(ProduceMessageResponseResult {
                        id: Some(MessageId { id: place.to_string(), wal_name: 1 }),
                        timetick: place as u64,
                        ..Default::default()
                    }),
                    Err(error) => AppendResponse::Error(error),
                };
                if faults.hangs.load(Ordering::Relaxed) {
                    continue;
                }
                let response = ProduceMessageResponse { request_id: produce.request_id, response: Some(outcome) };
                let _ = send.send(Ok(ProduceResponse { response: Some(ResponseKind::Produce(response)) })).await;
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(answers))))
    }

    async fn consume(&self, _: Request<Streaming<ConsumeRequest>>) -> Result<Response<ConsumeResponses>, Status> {
        Err(Status::unimplemented("no consumers in these tests"))
    }

    async fn get_replicate_checkpoint(
        &self,
        _: Request<GetReplicateCheckpointRequest>,
    ) -> Result<Response<GetReplicateCheckpointResponse>, Status> {
        Err(Status::unimplemented("nothing is replicated here"))
    }

    async fn get_salvage_checkpoint(
        &self,
        _: Request<GetSalvageCheckpointRequest>,
    ) -> Result<Response<GetSalvageCheckpointResponse>, Status> {
        Err(Status::unimplemented("nothing is replicated here"))
    }
}
