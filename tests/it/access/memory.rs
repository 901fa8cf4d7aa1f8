//! Tests that a node stays within its memory budget, and keeps serving Milvus, while callers try to exhaust its memory.

use std::io::Write;

use futures::future::join_all;
use prost::Message;
use roost::cluster::peers::secret_proof;
use roost::pb::etcd::api::RangeRequest;
use roost::pb::milvus::CreateCredentialRequest;
use roost::pb::rootcoord::AllocTimestampRequest;

use super::*;
use crate::support::client::{Client, channel};

const MIB: usize = 1 << 20;
/// Gives a budget of 128 MiB, of which each class of unauthenticated callers may use 12, one client 43, and Milvus 80.
const MEMORY: &str = "200MiB";
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Returns an HTTP/2 connection preface with a flow control window of one byte per stream.
fn handshake() -> Vec<u8> {
    [PREFACE, &frame(SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 1]), &frame(SETTINGS, 1, 0, &[])].concat()
}

fn grpc_message(is_compressed: bool, message: &[u8]) -> Vec<u8> {
    [&[u8::from(is_compressed)][..], &(message.len() as u32).to_be_bytes(), message].concat()
}

/// Ignores write errors, because the node may close the connection before it has read everything.
async fn send(address: &str, bytes: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let _ = stream.write_all(bytes).await;
    stream
}

/// Sends requests on one connection, and returns once the node has started all responses or closed the connection.
async fn stall_calls(address: &str, calls: u32, headers: &[(&str, &str)], body: &[u8]) -> TcpStream {
    let mut block = Vec::new();
    for (name, value) in [(":method", "POST"), (":scheme", "http"), (":authority", "x")].iter().chain(headers) {
        block.extend([&[0, name.len() as u8], name.as_bytes(), &[value.len() as u8], value.as_bytes()].concat());
    }
    let mut bytes = handshake();
    for stream in (0..calls).map(|call| 2 * call + 1) {
        bytes.extend(frame(HEADERS, END_HEADERS | u8::from(body.is_empty()), stream, &block));
        bytes.extend(if body.is_empty() { Vec::new() } else { frame(DATA, END_STREAM, stream, body) });
    }
    let mut stream = send(address, &bytes).await;
    let mut begun = 0;
    let mut header = [0; 9];
    while begun < calls && stream.read_exact(&mut header).await.is_ok() {
        let mut payload = vec![0; u32::from_be_bytes([0, header[0], header[1], header[2]]) as usize];
        let _ = stream.read_exact(&mut payload).await;
        begun += u32::from(header[3] == HEADERS);
    }
    stream
}

async fn timestamp(milvus: &Client) -> Result<u64, String> {
    let mut request = tonic::Request::new(AllocTimestampRequest { count: 1, ..Default::default() });
    request.metadata_mut().insert("roost-secret", secret_proof(SECRET).parse().unwrap());
    let reply =
        milvus.rootcoord.clone().alloc_timestamp(request).await.map_err(|status| status.to_string())?.into_inner();
    if reply.timestamp == 0 { Err(format!("{reply:?}")) } else { Ok(reply.timestamp) }
}

struct TestNode {
    cluster: Cluster,
    milvus: Client,
    token: String,
    /// The node's peak memory use before the callers connected.
    idle_bytes: usize,
}

impl TestNode {
    async fn start() -> Self {
        let mut cluster = start_with_proxy_and(1, vec![("ROOST_NODE_MEMORY_BYTES", MEMORY.into())]).await;
        let milvus = cluster.client(1);
        let token = log_in(&cluster.addrs(1).client, SECRET).await.unwrap();
        soon("a timestamp", async || timestamp(&milvus).await.ok()).await;
        TestNode { idle_bytes: cluster.node(1).peak_memory_bytes(), cluster, milvus, token }
    }

    /// Asserts that Milvus is served on existing and new connections, and that memory grew by at most `max_mib`.
    async fn assert_healthy(&mut self, callers: &str, max_mib: usize) {
        let at = self.cluster.addrs(1);
        timestamp(&self.milvus).await.expect(callers);
        timestamp(&self.cluster.client(1)).await.expect(callers);
        let put = post(&at.client, "/v3/kv/put", &self.token, r#"{"key":"YQ==","value":"YQ=="}"#).await;
        assert_eq!((put.0, get(&at.http, "/readyz").await.0), (200, 200), "{callers}");
        let growth_mib = (self.cluster.node(1).peak_memory_bytes() - self.idle_bytes) / MIB;
        println!("{callers}: {growth_mib} MiB");
        assert!(growth_mib <= max_mib, "{callers} took {growth_mib} MiB");
    }

    async fn assert_evicted(&self, groups: &[&str]) {
        let metrics = get(&self.cluster.addrs(1).http, "/metrics").await.1;
        let counts = metrics.lines().filter_map(|line| line.strip_prefix("roost_budget_evictions_total{callers=\""));
        let counts = counts.filter_map(|line| line.split_once("\"} "));
        let evicted: Vec<_> = counts.filter(|(_, count)| count.parse() != Ok(0.0)).map(|(group, _)| group).collect();
        assert_eq!(evicted, groups);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn strangers_at_every_port_hold_little() {
    let mut node = TestNode::start().await;
    let at = node.cluster.addrs(1);
    let head = [&b"GET / HTTP/1.1\r\nx: "[..], &[b'x'; 400_000]].concat();
    let large_frame = [handshake(), frame(0x77, 0, 0, &[0; 256 << 10])].concat();
    let greeting = [0, 0, 15, 0, 1];
    for (callers, address, bytes) in [
        ("long headers", &at.client, &head[..]),
        ("unfinished headers", &at.http, &head[..60_000]),
        ("unfinished frames", &at.client, &large_frame[..250_000]),
        ("idle connections", &at.internal, &handshake()),
        ("unfinished greetings", &at.peer, &greeting),
    ] {
        let mut open = Vec::new();
        for _ in 0..300 {
            open.push(send(address, bytes).await);
        }
        node.assert_healthy(callers, 64).await;
    }
    let mut open = Vec::new();
    for _ in 0..12 {
        open.push(stall_calls(&at.client, 1000, &[(":path", "/v2/vectordb/collections/list")], &[]).await);
    }
    node.assert_healthy("unread refusals", 64).await;
    node.assert_evicted(&["client_strangers", "internal_strangers", "peer_strangers", "http"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compressed_calls_of_a_user_without_grants_stay_within_the_budget() {
    let mut node = TestNode::start().await;
    let password = BASE64_STANDARD.encode("secret-word");
    let user = CreateCredentialRequest { username: "nobody".into(), password, ..Default::default() };
    assert_eq!(node.cluster.client(1).milvus.create_credential(as_root(user)).await.unwrap().into_inner().code, 0);
    let mut member = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
    member.write_all(&vec![0; MIB]).unwrap();
    let body = Bytes::from(grpc_message(true, &member.finish().unwrap().repeat(250)));
    let address = node.cluster.addrs(1).client;
    let call = async |_| {
        let request = http::Request::post("/milvus.proto.milvus.MilvusService/Insert")
            .header("content-type", "application/grpc")
            .header("grpc-encoding", "gzip")
            .header("authorization", BASE64_STANDARD.encode("nobody:secret-word"));
        let request = request.body(Body::new(Full::new(body.clone()))).unwrap();
        let response = tower::ServiceExt::oneshot(channel(&address), request).await.unwrap();
        tonic::Status::from_header_map(response.headers()).unwrap()
    };
    let errors = join_all((0..7).map(call)).await;
    // The allocator keeps the smaller copies of a growing buffer for a while.
    node.assert_healthy("compressed calls", 256).await;
    assert!(errors.iter().all(|error| error.message().contains("too many compressed bytes")), "{errors:?}");
    node.assert_evicted(&[]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_of_the_etcd_api_that_reads_no_reply_loses_only_its_own_connections() {
    let mut node = TestNode::start().await;
    let address = node.cluster.addrs(1).client;
    let put = json!({ "key": "Yg==", "value": BASE64_STANDARD.encode([7; 60_000]) }).to_string();
    assert_eq!(post(&address, "/v3/kv/put", &node.token, &put).await.0, 200);
    let range = RangeRequest { key: b"b".to_vec(), serializable: true, ..Default::default() }.encode_to_vec();
    let headers = [(":path", "/etcdserverpb.KV/Range"), ("content-type", "application/grpc"), ("token", &node.token)];
    let mut open = Vec::new();
    for _ in 0..20 {
        open.push(stall_calls(&address, 200, &headers, &grpc_message(false, &range)).await);
    }
    node.assert_healthy("unread ranges", 160).await;
    node.assert_evicted(&["milvus"]).await;
    assert!(node.cluster.log_of(1).contains("callers hold too much memory"));
    let report = node.cluster.ctl(&["--secret", SECRET, "-o", "json", "problems"]).await.stdout;
    let report: serde_json::Value = serde_json::from_str(&report).unwrap();
    let problems = report["problems"].as_array().unwrap();
    assert!(problems.iter().any(|problem| problem["kind"] == "callers_evicted"), "{report}");
}
