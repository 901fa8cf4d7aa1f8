//! Tests a simulated streaming node over gRPC, without a coordinator: each test assigns the server id itself.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use roost_cluster::client::{Coordinators, Registration};
use roost_milvus::nodes::streaming_error::streaming_code;
use roost_state_machine::pb::common::WalName;
use roost_state_machine::pb::messages::Message;
use roost_state_machine::pb::session::{Resources, Role};
use roost_state_machine::pb::sim::{Knobs, Power};
use roost_state_machine::pb::streaming::consume_response::Response as Consumed;
use roost_state_machine::pb::streaming::create_v_channel_consumer_response::Response as Created;
use roost_state_machine::pb::streaming::deliver_policy::Policy;
use roost_state_machine::pb::streaming::produce_message_response::Response as Appended;
use roost_state_machine::pb::streaming::produce_response::Response as Produced;
use roost_state_machine::pb::streaming::streaming_node_handler_service_client::StreamingNodeHandlerServiceClient;
use roost_state_machine::pb::streaming::streaming_node_manager_service_client::StreamingNodeManagerServiceClient;
use roost_state_machine::pb::streaming::{
    ConsumeRequest, ConsumeResponse, CreateConsumerRequest, CreateProducerRequest, CreateVChannelConsumerRequest,
    DeliverPolicy, PChannelInfo, ProduceMessageRequest, ProduceRequest, ProduceResponse, StreamingCode,
    StreamingNodeManagerAssignRequest, StreamingNodeManagerCollectStatusRequest, StreamingNodeManagerRemoveRequest,
    consume_request, produce_request,
};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status, Streaming};

use super::node::Node;
use super::query_state::memory;
use super::register::{Registrar, SessionApi};
use super::wal::Wals;
use super::world::World;
use super::{CREATE_CONSUMER, CREATE_PRODUCER};

const TIMEOUT: Duration = Duration::from_secs(20);

struct Fixture {
    wals: Arc<Wals>,
}

impl Fixture {
    fn new() -> Self {
        Fixture { wals: Arc::new(Wals::with_ticks(true)) }
    }

    /// Starts a node that acts as if registered under `server_id`.
    async fn node(&self, server_id: i64) -> (Arc<Node>, NodeClient) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let api = SessionApi::Sessions(Coordinators::new(Vec::new(), None));
        let capacity = Some(Resources { memory_bytes: 1000, ..Resources::default() });
        let registration = Registration { role: Role::StreamingNode, capacity, ..Registration::default() };
        let registrar = Registrar { registration, api };
        let world = World::new(self.wals.clone(), crate::store::SimStore::default(), Vec::new(), None, None);
        let node = Arc::new(Node::new(1, address, world, registrar));
        tokio::spawn(node.clone().serve(listener));
        node.begin_incarnation(server_id);
        (node, NodeClient::connect(address, server_id))
    }
}

/// Calls a node as the coordinator and producers do.
#[derive(Clone)]
struct NodeClient {
    channel: Channel,
    server_id: i64,
}

struct Producer {
    requests: mpsc::Sender<ProduceRequest>,
    responses: Streaming<ProduceResponse>,
}

fn info(term: i64) -> PChannelInfo {
    PChannelInfo { name: "dml_0".into(), term, access_mode: 0 }
}

fn message(vchannel: &str) -> Message {
    let properties = [("_vc".to_owned(), vchannel.to_owned()), ("_t".to_owned(), "2".to_owned())];
    Message { payload: b"row".to_vec(), properties: properties.into() }
}

async fn timed<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(TIMEOUT, future).await.expect("it does not take so long")
}

impl NodeClient {
    fn connect(address: SocketAddr, server_id: i64) -> Self {
        let channel = Endpoint::from_shared(format!("http://{address}")).unwrap().connect_lazy();
        NodeClient { channel, server_id }
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.metadata_mut().insert("serverid", self.server_id.into());
        request
    }

    fn stream_request<T>(&self, key: &'static str, create: &impl prost::Message, stream: T) -> Request<T> {
        let mut request = self.request(stream);
        let text: AsciiMetadataValue = BASE64_STANDARD.encode(create.encode_to_vec()).parse().unwrap();
        request.metadata_mut().insert(key, text);
        request
    }

    fn manager(&self) -> StreamingNodeManagerServiceClient<Channel> {
        StreamingNodeManagerServiceClient::new(self.channel.clone())
    }

    async fn assign(&self, term: i64) -> Result<(), Status> {
        let request = self.request(StreamingNodeManagerAssignRequest { pchannel: Some(info(term)) });
        timed(self.manager().assign(request)).await.map(drop)
    }

    async fn remove(&self, term: i64) -> Result<(), Status> {
        let request = self.request(StreamingNodeManagerRemoveRequest { pchannel: Some(info(term)) });
        timed(self.manager().remove(request)).await.map(drop)
    }

    async fn produce(&self, term: i64) -> Result<Producer, Status> {
        let (requests, rx) = mpsc::channel(8);
        let create = CreateProducerRequest { pchannel: Some(info(term)) };
        let request = self.stream_request(CREATE_PRODUCER, &create, ReceiverStream::new(rx));
        let mut client = StreamingNodeHandlerServiceClient::new(self.channel.clone());
        let mut responses = timed(client.produce(request)).await?.into_inner();
        let first = timed(responses.message()).await?.unwrap();
        assert!(
            matches!(first.response, Some(Produced::Create(create)) if create.producer_server_id == self.server_id)
        );
        Ok(Producer { requests, responses })
    }

    async fn consume(&self, term: i64) -> (mpsc::Sender<ConsumeRequest>, Streaming<ConsumeResponse>) {
        let (requests, rx) = mpsc::channel(8);
        let create = CreateConsumerRequest { pchannel: Some(info(term)) };
        let request = self.stream_request(CREATE_CONSUMER, &create, ReceiverStream::new(rx));
        let mut client = StreamingNodeHandlerServiceClient::new(self.channel.clone());
        let mut responses = timed(client.consume(request)).await.unwrap().into_inner();
        let first = timed(responses.message()).await.unwrap().unwrap();
        assert!(matches!(first.response, Some(Consumed::Create(_))));
        (requests, responses)
    }
}

impl Producer {
    /// Returns the message id, or the error code from the response or from the end of the stream.
    async fn append(&mut self, vchannel: &str) -> Result<String, StreamingCode> {
        let produce = ProduceMessageRequest { request_id: 9, message: Some(message(vchannel)) };
        let request = ProduceRequest { request: Some(produce_request::Request::Produce(produce)) };
        // If the stream has ended, reading the response reports why.
        let _ = self.requests.send(request).await;
        match timed(self.responses.message()).await {
            Ok(Some(ProduceResponse { response: Some(Produced::Produce(reply)) })) => {
                assert_eq!(reply.request_id, 9);
                match reply.response.unwrap() {
                    Appended::Result(result) => Ok(result.id.unwrap().id),
                    Appended::Error(error) => Err(error.code()),
                }
            }
            Err(status) => Err(streaming_code(&status).unwrap_or(StreamingCode::Unknown)),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn concurrent_appends_get_distinct_offsets() {
    const PER_THREAD: u64 = 2_000;
    let wal = Wals::with_ticks(true).open("dml_0", 1, 7).unwrap();
    let append_all = || (0..PER_THREAD).map(|_| wal.append(1, 7, message("v")).unwrap().offset).collect::<Vec<u64>>();
    let mut offsets: Vec<u64> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..4).map(|_| scope.spawn(append_all)).collect();
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    });
    offsets.sort_unstable();
    assert!(offsets.into_iter().eq(0..4 * PER_THREAD));
}

#[tokio::test]
async fn wal_survives_a_channel_move() {
    let fixture = Fixture::new();
    let (_one, first) = fixture.node(7).await;
    let (_two, second) = fixture.node(8).await;
    first.assign(2).await.unwrap();
    let mut producer = first.produce(2).await.unwrap();
    assert_eq!(producer.append("dml_0_449v0").await.unwrap(), crate::message::id(WalName::WoodPecker, 0).id);
    assert_eq!(producer.append("dml_1_449v0").await, Err(StreamingCode::InvaildArgument), "of another pchannel");
    first.remove(2).await.unwrap();
    assert_eq!(producer.append("dml_0_449v0").await, Err(StreamingCode::ChannelFenced));
    second.assign(3).await.unwrap();
    assert_eq!(
        second.produce(3).await.unwrap().append("dml_0_450v0").await.unwrap(),
        crate::message::id(WalName::WoodPecker, 1).id
    );
    assert_eq!(streaming_code(&first.assign(2).await.unwrap_err()), Some(StreamingCode::IgnoredOperation));
    assert_eq!(streaming_code(&second.produce(2).await.err().unwrap()), Some(StreamingCode::UnmatchedChannelTerm));

    // The new owner serves a vchannel's messages regardless of which owner wrote them.
    let (requests, mut responses) = second.consume(3).await;
    let all = Some(DeliverPolicy { policy: Some(Policy::All(())) });
    let vchannel = "dml_0_449v0".to_owned();
    let create = CreateVChannelConsumerRequest { vchannel, deliver_policy: all, ..Default::default() };
    let request = Some(consume_request::Request::CreateVchannelConsumer(create));
    requests.send(ConsumeRequest { request }).await.unwrap();
    let created = timed(responses.message()).await.unwrap().unwrap().response;
    let Some(Consumed::CreateVchannel(created)) = created else { panic!("{created:?}") };
    assert_eq!(created.response, Some(Created::ConsumerId(1)));
    let consumed = timed(responses.message()).await.unwrap().unwrap().response;
    let Some(Consumed::Consume(consumed)) = consumed else { panic!("{consumed:?}") };
    let read = consumed.message.unwrap();
    assert_eq!((read.id.unwrap().id.as_str(), read.payload.as_slice()), ("", b"row".as_slice()));
    assert!(u64::from_str_radix(&read.properties["_tt"], 36).unwrap() > 0);
    second.produce(3).await.unwrap().append("dml_0_449v0").await.unwrap();
    let consumed = timed(responses.message()).await.unwrap().unwrap().response;
    assert!(matches!(consumed, Some(Consumed::Consume(_))), "what is written later comes as well: {consumed:?}");
}

#[tokio::test]
async fn a_paused_owner_that_comes_back_appends_nothing() {
    let fixture = Fixture::new();
    let (old, first) = fixture.node(7).await;
    let (_new, second) = fixture.node(8).await;
    first.assign(2).await.unwrap();
    let mut producer = first.produce(2).await.unwrap();
    producer.append("dml_0").await.unwrap();
    old.set_power(Power::Paused);
    let hanging = tokio::spawn(async move { producer.append("dml_0").await });
    second.assign(3).await.unwrap();
    assert_eq!(
        second.produce(3).await.unwrap().append("dml_0").await.unwrap(),
        crate::message::id(WalName::WoodPecker, 1).id
    );
    assert!(!hanging.is_finished(), "a paused node answers nothing");
    old.set_power(Power::Running);
    assert_eq!(timed(hanging).await.unwrap(), Err(StreamingCode::ChannelFenced));
    let accepted: Vec<u64> = fixture.wals.describe("dml_0", 0)[0].epochs.iter().map(|epoch| epoch.accepted).collect();
    assert_eq!(accepted, [1, 1]);
}

#[tokio::test]
async fn crash_drops_connections_and_state() {
    let fixture = Fixture::new();
    let (node, node_client) = fixture.node(7).await;
    node_client.assign(2).await.unwrap();
    let mut producer = node_client.produce(2).await.unwrap();
    node.set_power(Power::Crashed);
    assert!(producer.append("dml_0").await.is_err());
    assert!(node.describe().channels.is_empty());
    assert_eq!(node.describe().power(), Power::Crashed);
    node.set_power(Power::Running);
    node.begin_incarnation(9);
    let error = node_client.assign(3).await.unwrap_err();
    assert_eq!((error.code(), error.message()), (Code::Unknown, "node not match[expectedNodeID=7][actualNodeID=9]"));
}

#[tokio::test]
async fn knobs_reject_isolate_and_lag() {
    let fixture = Fixture::new();
    let (node, node_client) = fixture.node(7).await;
    node.set_knobs(Knobs { reject: StreamingCode::Inner.into(), lag_ms: 5_000, ..Knobs::default() });
    assert_eq!(streaming_code(&node_client.assign(2).await.unwrap_err()), Some(StreamingCode::Inner));
    node.set_knobs(Knobs { lag_ms: 5_000, ..Knobs::default() });
    node_client.assign(2).await.unwrap();
    let mut manager = node_client.manager();
    let status = manager.collect_status(node_client.request(StreamingNodeManagerCollectStatusRequest {}));
    let wals = timed(status).await.unwrap().into_inner().metrics.unwrap().wals;
    let Some(roost_state_machine::pb::streaming::streaming_node_wal_metrics::Metrics::Rw(rw)) = wals[0].metrics else {
        panic!()
    };
    assert_eq!((wals[0].info.clone(), (rw.mvcc_time_tick - rw.recovery_time_tick) >> 18), (Some(info(2)), 5_000));

    node.set_knobs(Knobs { isolated: true, ..Knobs::default() });
    let removal = {
        let node_client = node_client.clone();
        tokio::spawn(async move { node_client.remove(2).await })
    };
    node_client.produce(2).await.unwrap().append("dml_0").await.unwrap();
    assert!(!removal.is_finished(), "the coordinator is not answered, producers are");
    node.set_knobs(Knobs::default());
    timed(removal).await.unwrap().unwrap();
}

#[tokio::test]
async fn knobs_keep_channels_and_take_memory() {
    let (node, node_client) = Fixture::new().node(7).await;
    node_client.assign(2).await.unwrap();
    node.set_knobs(Knobs { keeps_channels: true, taken_memory_percent: 80, ..Knobs::default() });
    assert_eq!(streaming_code(&node_client.remove(2).await.unwrap_err()), Some(StreamingCode::Inner));
    assert_eq!(node.describe().channels, [info(2)]);
    assert!(memory::check(&node, 100).is_ok() && memory::check(&node, 101).is_err());
}

#[tokio::test]
async fn invalid_requests_are_rejected() {
    let fixture = Fixture::new();
    let (_node, node_client) = fixture.node(7).await;
    node_client.assign(2).await.unwrap();
    let mut client = StreamingNodeHandlerServiceClient::new(node_client.channel.clone());
    let empty = tokio_stream::empty::<ProduceRequest>();
    let error = client.produce(node_client.request(empty)).await.unwrap_err();
    assert_eq!(streaming_code(&error), Some(StreamingCode::InvaildArgument), "no create-producer");
    let mut malformed = node_client.request(tokio_stream::empty::<ProduceRequest>());
    malformed.metadata_mut().insert(CREATE_PRODUCER, "/////".parse().unwrap());
    assert_eq!(streaming_code(&client.produce(malformed).await.unwrap_err()), Some(StreamingCode::InvaildArgument));
    let no_pchannel = node_client.request(StreamingNodeManagerAssignRequest { pchannel: None });
    let error = node_client.manager().assign(no_pchannel).await.unwrap_err();
    assert_eq!(streaming_code(&error), Some(StreamingCode::InvaildArgument));
    let mut producer = node_client.produce(2).await.unwrap();
    producer.requests.send(ProduceRequest { request: None }).await.unwrap();
    assert!(timed(producer.responses.message()).await.is_err());
}
