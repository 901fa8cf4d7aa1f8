//! Fuzzes every method of every listener with random well-formed messages and with corrupt ones. Each request must get
//! a reply or an error, without a broken connection or a panic, and the nodes must keep serving.

use std::collections::HashMap;

use ::http::uri::PathAndQuery;
use bytes::{Buf, BufMut};
use parking_lot::Mutex;
use prost::encoding::encode_varint;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, FileDescriptorSet};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use roost_cluster::peers::CLUSTER_KEY;
use roost_state_machine::pb::etcd::api;
use roost_state_machine::state::engine::codec;
use roost_state_machine::state::keyspace::KeyspaceCommand;
use roost_state_machine::state::keyspace::{
    CompactHistory, DeleteKeys, ExpireLeases, GrantLease, PutKey, RevokeLease, RunTxn,
};
use roost_state_machine::state::{AllocId, Command};
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

use super::etcd::kv;
use super::*;

/// Number of requests to each method. Methods that wait for something else get fewer.
const CALLS: usize = 16;
const SLOW_CALLS: usize = 3;
/// How long a call to a method that waits may take.
const SLOW_CALL_TIMEOUT: Duration = Duration::from_millis(100);
/// Services whose calls wait for members, leaders or other clients.
const BLOCKING_SERVICES: [&str; 4] =
    ["roost.admin.v1.Admin", "etcdserverpb.Cluster", "v3lockpb.Lock", "v3electionpb.Election"];
/// A call that is not answered within this time never will be.
const HANG_TIMEOUT: Duration = Duration::from_secs(30);
const DEPTH_MAX: usize = 5;
/// The node id in relayed request ids. Peers are trusted, so the id of a real node would end its sessions.
const UNKNOWN_NODE_ID: i64 = 9;
const NUMBERS: [i64; 14] =
    [0, 1, 2, 3, 7, 100, -1, -2, i64::MAX, i64::MIN, i32::MAX as i64, i32::MIN as i64, u32::MAX as i64, 1 << 46];
const STRINGS: [&str; 16] = [
    "",
    "a",
    "b",
    "z",
    "default",
    "_default",
    "dim",
    "8",
    "-1",
    "a/b",
    "中",
    "\0",
    "{\"a\": [1]}",
    "http://127.0.0.1:1",
    "max_length",
    "1e400",
];

/// Passes raw bytes as messages, in both directions.
#[derive(Clone, Copy)]
pub(super) struct RawCodec;

impl Codec for RawCodec {
    type Encode = Vec<u8>;
    type Decode = Vec<u8>;
    type Encoder = RawCodec;
    type Decoder = RawCodec;

    fn encoder(&mut self) -> RawCodec {
        RawCodec
    }

    fn decoder(&mut self) -> RawCodec {
        RawCodec
    }
}

impl Encoder for RawCodec {
    type Item = Vec<u8>;
    type Error = tonic::Status;

    fn encode(&mut self, item: Vec<u8>, buffer: &mut EncodeBuf<'_>) -> Result<(), tonic::Status> {
        buffer.put_slice(&item);
        Ok(())
    }
}

impl Decoder for RawCodec {
    type Item = Vec<u8>;
    type Error = tonic::Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Vec<u8>>, tonic::Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining()).to_vec()))
    }
}

/// A method: its path, its request, and whether either side streams.
#[derive(Clone, Debug)]
struct Target {
    service: String,
    path: String,
    request: String,
    streams: bool,
}

impl Target {
    fn is_blocking(&self) -> bool {
        self.streams || BLOCKING_SERVICES.contains(&self.service.as_str())
    }
}

/// The methods and messages in the compiled descriptors.
struct Descriptors {
    messages: HashMap<String, DescriptorProto>,
    targets: Vec<Target>,
}

impl Descriptors {
    fn load() -> Self {
        let set = FileDescriptorSet::decode(roost_state_machine::pb::FILE_DESCRIPTOR_SET).unwrap();
        let mut descriptors = Descriptors { messages: HashMap::new(), targets: Vec::new() };
        for file in &set.file {
            for message in &file.message_type {
                descriptors.add_message(&format!(".{}", file.package()), message);
            }
            for service in &file.service {
                for method in &service.method {
                    let service = format!("{}.{}", file.package(), service.name());
                    descriptors.targets.push(Target {
                        path: format!("/{service}/{}", method.name()),
                        service,
                        request: method.input_type().to_owned(),
                        streams: method.client_streaming() || method.server_streaming(),
                    });
                }
            }
        }
        descriptors
    }

    fn add_message(&mut self, scope: &str, message: &DescriptorProto) {
        let name = format!("{scope}.{}", message.name());
        for nested in &message.nested_type {
            self.add_message(&name, nested);
        }
        self.messages.insert(name, message.clone());
    }

    fn message(&self, name: &str, depth: usize, random: &mut StdRng) -> Vec<u8> {
        let mut out = Vec::new();
        for field in &self.messages[name].field {
            let most = if field.label() == Label::Repeated { 3 } else { 1 };
            for _ in 0..random.random_range(0..=most) {
                let tag = u64::try_from(field.number()).unwrap() << 3;
                let bytes = match field.r#type() {
                    Type::Double | Type::Fixed64 | Type::Sfixed64 => {
                        encode_varint(tag | 1, &mut out);
                        out.put_i64_le(number(random));
                        continue;
                    }
                    Type::Float | Type::Fixed32 | Type::Sfixed32 => {
                        encode_varint(tag | 5, &mut out);
                        out.put_i32_le(number(random) as i32);
                        continue;
                    }
                    Type::Message | Type::Group if depth >= DEPTH_MAX => continue,
                    Type::Message | Type::Group => self.message(field.type_name(), depth + 1, random),
                    Type::String => STRINGS.choose(random).unwrap().as_bytes().to_vec(),
                    // Schemas and commands travel as bytes.
                    Type::Bytes if field.name() == "schema" && random.random_bool(0.9) => {
                        self.message(".milvus.proto.schema.CollectionSchema", 0, random)
                    }
                    Type::Bytes if field.name() == "command" && random.random_bool(0.9) => random_command(random),
                    Type::Bytes => arbitrary(random),
                    _ => {
                        let value = if field.name() == "node" { UNKNOWN_NODE_ID } else { number(random) };
                        encode_varint(tag, &mut out);
                        encode_varint(value.cast_unsigned(), &mut out);
                        continue;
                    }
                };
                encode_varint(tag | 2, &mut out);
                encode_varint(bytes.len() as u64, &mut out);
                out.extend(bytes);
            }
        }
        out
    }

    /// Returns a request. Every third one is damaged.
    fn request(&self, target: &Target, random: &mut StdRng) -> Vec<u8> {
        let mut bytes = self.message(&target.request, 0, random);
        if random.random_bool(0.3) {
            corrupt(&mut bytes, random);
        }
        bytes
    }
}

fn number(random: &mut StdRng) -> i64 {
    if random.random_bool(0.2) { random.random() } else { *NUMBERS.choose(random).unwrap() }
}

fn arbitrary(random: &mut StdRng) -> Vec<u8> {
    match random.random_range(0..3) {
        0 => STRINGS.choose(random).unwrap().as_bytes().to_vec(),
        1 => vec![random.random(); random.random_range(0..600)],
        _ => (0..random.random_range(0..12)).map(|_| random.random()).collect(),
    }
}

fn corrupt(bytes: &mut Vec<u8>, random: &mut StdRng) {
    for _ in 0..random.random_range(1..4) {
        let place = random.random_range(0..=bytes.len());
        match random.random_range(0..3) {
            0 => bytes.insert(place, random.random()),
            1 => bytes.truncate(place),
            _ => {
                if let Some(byte) = bytes.get_mut(place) {
                    *byte = random.random();
                }
            }
        }
    }
}

/// Returns a command in the form in which a peer relays it.
fn random_command(random: &mut StdRng) -> Vec<u8> {
    let put = api::PutRequest { key: arbitrary(random), value: arbitrary(random), ..Default::default() };
    let keyspace = match random.random_range(0..7) {
        0 => KeyspaceCommand::Put(PutKey { request: put.encode_to_vec() }),
        1 => KeyspaceCommand::Txn(RunTxn { request: arbitrary(random) }),
        2 => KeyspaceCommand::GrantLease(GrantLease { id: number(random), ttl_s: number(random) }),
        3 => KeyspaceCommand::RevokeLease(RevokeLease { id: number(random) }),
        4 => {
            KeyspaceCommand::ExpireLeases(ExpireLeases { leases: vec![(number(random), 1); random.random_range(0..3)] })
        }
        5 => KeyspaceCommand::Compact(CompactHistory { revision: number(random) }),
        _ => KeyspaceCommand::DeleteRange(DeleteKeys { request: arbitrary(random) }),
    };
    let count = number(random) as u32;
    let command =
        if random.random_bool(0.2) { Command::AllocId(AllocId { count }) } else { Command::Keyspace(keyspace) };
    let mut bytes = codec::encode(&command).unwrap();
    if random.random_bool(0.5) {
        corrupt(&mut bytes, random);
    }
    bytes
}

/// One listener of one node.
struct Port {
    channel: Channel,
    /// The metadata that a caller must send to this listener.
    metadata: Vec<(&'static str, String)>,
}

impl Port {
    /// Sends one request. Returns an error if the server should have answered differently.
    async fn probe(&self, target: &Target, bytes: Vec<u8>) -> Result<(), String> {
        let is_blocking = target.is_blocking();
        let mut grpc = tonic::client::Grpc::new(self.channel.clone());
        grpc.ready().await.map_err(|error| format!("the connection broke: {error}"))?;
        let mut request = Request::new(tokio_stream::iter([bytes]));
        for (name, value) in &self.metadata {
            request.metadata_mut().insert(*name, MetadataValue::try_from(value).unwrap());
        }
        request.set_timeout(if is_blocking { SLOW_CALL_TIMEOUT } else { HANG_TIMEOUT });
        let path = PathAndQuery::try_from(&target.path).unwrap();
        let asked = async {
            // Only the first message of the reply is read, and a stream may have none.
            let mut reply = grpc.streaming(request, path, RawCodec).await?.into_inner();
            reply.message().await.map(|_| ())
        };
        let error =
            match tokio::time::timeout(if is_blocking { SLOW_CALL_TIMEOUT * 3 } else { HANG_TIMEOUT }, asked).await {
                Err(_) if !is_blocking => return Err("no answer".to_owned()),
                Err(_) | Ok(Ok(())) => return Ok(()),
                Ok(Err(error)) => error,
            };
        let timed_out = is_blocking && matches!(error.code(), Code::Cancelled | Code::DeadlineExceeded);
        let undecodable = error.message().contains("decode Protobuf");
        if timed_out || undecodable {
            return Ok(());
        }
        // The error is the server's own status if it has no cause. A broken connection has one.
        match std::error::Error::source(&error) {
            Some(cause) => Err(format!("{error}: {cause}")),
            None if error.code() == Code::Internal => Err(error.to_string()),
            None => Ok(()),
        }
    }
}

async fn fuzz_services(descriptors: &Descriptors, port: &Port, services: &[&str], seed: u64) {
    let mut targets: Vec<&Target> =
        descriptors.targets.iter().filter(|target| services.contains(&target.service.as_str())).collect();
    targets.sort_by(|one, other| one.path.cmp(&other.path));
    let found: std::collections::BTreeSet<&str> = targets.iter().map(|target| target.service.as_str()).collect();
    assert_eq!(found.len(), services.len(), "{found:?}");
    for target in targets {
        let mut random = StdRng::seed_from_u64(seed);
        for number in 0..if target.is_blocking() { SLOW_CALLS } else { CALLS } {
            let bytes = descriptors.request(target, &mut random);
            if let Err(reason) = port.probe(target, bytes.clone()).await {
                panic!("{} number {number} of seed {seed}: {reason}: {bytes:?}", target.path);
            }
        }
    }
}

/// Records from now on where anything in this process panics.
fn record_panics() -> Arc<Mutex<Vec<String>>> {
    let places = Arc::new(Mutex::new(Vec::new()));
    let usual = std::panic::take_hook();
    let noted = places.clone();
    std::panic::set_hook(Box::new(move |info| {
        noted.lock().extend(info.location().map(ToString::to_string));
        usual(info);
    }));
    places
}

#[tokio::test(flavor = "multi_thread")]
async fn arbitrary_requests_are_answered_or_refused() {
    let panics = record_panics();
    let descriptors = Descriptors::load();
    let nodes = cluster().await;
    let open = async |address: &str| Port { channel: dial(address).await, metadata: Vec::new() };
    let each = (1..).zip(&nodes).map(async |(seed, node)| {
        let mut client: Vec<&str> = super::super::etcd::METHODS.iter().map(|table| table.service).collect();
        client.push("milvus.proto.milvus.MilvusService");
        fuzz_services(&descriptors, &open(&node.client).await, &client, seed).await;
        let internal = [
            "milvus.proto.rootcoord.RootCoord",
            "milvus.proto.data.DataCoord",
            "milvus.proto.query.QueryCoord",
            "roost.tso.v1.Timestamp",
            "roost.admin.v1.Admin",
            "roost.access.v1.Access",
        ];
        fuzz_services(&descriptors, &open(&node.internal).await, &internal, seed).await;
        let cluster = (CLUSTER_KEY, "solo".to_owned());
        let stamp = ["roost-principal", "roost-source"].map(|name| (name, String::new()));
        let metadata = [("roost-secret", secret_proof(SECRET)), cluster, ("roost-request", "9.9.9.9".to_owned())];
        let peer = Port { channel: dial(&node.peer).await, metadata: metadata.into_iter().chain(stamp).collect() };
        let forwarded = ["roost.relay.v1.Relay", "milvus.proto.milvus.MilvusService", "roost.tso.v1.Timestamp"];
        fuzz_services(&descriptors, &peer, &forwarded, seed).await;
    });
    futures::future::join_all(each).await;
    for node in &nodes {
        assert!(!node.serving.is_finished());
        kv(node).await.put(api::PutRequest { key: "k".into(), ..Default::default() }).await.unwrap();
    }
    // Release the lock first, because the panic hook needs it if the assertion fails.
    let panics = panics.lock().clone();
    assert_eq!(panics, Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn one_frame_of_the_relay_may_hold_anything() {
    let panics = record_panics();
    let descriptors = Descriptors::load();
    let nodes = cluster().await;
    let metadata = vec![("roost-secret", secret_proof(SECRET)), (CLUSTER_KEY, "solo".to_owned())];
    let port = Port { channel: dial(&nodes[0].peer).await, metadata };
    let target = descriptors.targets.iter().find(|target| target.path == "/roost.relay.v1.Relay/Submit").unwrap();
    let mut random = StdRng::seed_from_u64(11);
    for _ in 0..20 {
        // Some requests get no answer, which takes time.
        let frames: Vec<_> = (0..20).map(|_| descriptors.request(target, &mut random)).collect();
        let probes = frames.iter().map(|frame| port.probe(target, frame.clone()));
        for (reason, frame) in futures::future::join_all(probes).await.into_iter().zip(&frames) {
            assert!(reason.is_ok(), "{reason:?}: {frame:?}");
        }
    }
    kv(&nodes[2]).await.put(api::PutRequest { key: "k".into(), ..Default::default() }).await.unwrap();
    // Release the lock first, because the panic hook needs it if the assertion fails.
    let panics = panics.lock().clone();
    assert_eq!(panics, Vec::<String>::new());
}
