//! Tests that data plane and REST calls are forwarded, using fake proxies that record their requests.

use std::sync::atomic::AtomicBool;

use ::http::HeaderMap;
use axum::Router;
use axum::extract::Request as HttpRequest;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::Response;

use super::*;

const TOKEN: &str = "Bearer root:Milvus";
/// This text distinguishes a proxy's answer from Roost's own.
const PROXY_MARKER: &str = "a proxy says so";

/// A request that a proxy received: path, headers, and bytes of the body.
type RequestLog = Arc<Mutex<Vec<(String, HeaderMap, usize)>>>;

/// A reply of one message, as gRPC sends it.
fn framed(message: &impl Message) -> Vec<u8> {
    let mut body = vec![0];
    body.extend_from_slice(&u32::try_from(message.encoded_len()).unwrap().to_be_bytes());
    message.encode(&mut body).unwrap();
    body
}

async fn handle(received: RequestLog, request: HttpRequest) -> ::http::Response<axum::body::Body> {
    let (parts, body) = request.into_parts();
    let bytes = axum::body::to_bytes(body, usize::MAX).await.unwrap();
    let path = parts.uri.path().to_owned();
    if !path.ends_with("GetVersion") {
        received.lock().push((path.clone(), parts.headers, bytes.len()));
    }
    let status = common::Status { detail: PROXY_MARKER.into(), ..common::Status::default() };
    let insert_until_proxied = MutationResult { status: Some(status) };
    let (kind, body) = if path.starts_with("/milvus") {
        ("application/grpc", framed(&insert_until_proxied))
    } else {
        ("application/json", br#"{"code":0,"data":[]}"#.to_vec())
    };
    ::http::Response::builder().header("content-type", kind).header("grpc-status", "0").body(body.into()).unwrap()
}

/// The threads of one proxy. Dropping them breaks its connections too, as if its process were killed.
pub(super) struct ProxyRuntime(Option<Runtime>);

impl Drop for ProxyRuntime {
    fn drop(&mut self) {
        // Dropping a runtime joins its threads, which an async task must not do.
        let runtime = self.0.take();
        std::thread::spawn(|| drop(runtime)).join().unwrap();
    }
}

/// Starts a proxy on `listener` and returns what it receives.
fn serve(listener: TcpListener) -> (RequestLog, ProxyRuntime) {
    serve_until(listener, Arc::default())
}

/// Starts a proxy that stops answering once it `hangs`.
fn serve_until(listener: TcpListener, hangs: Arc<AtomicBool>) -> (RequestLog, ProxyRuntime) {
    let received = RequestLog::default();
    let seen = received.clone();
    let router = Router::new().fallback(move |request: HttpRequest| {
        let seen = seen.clone();
        let hangs = hangs.clone();
        async move {
            if hangs.load(Ordering::Relaxed) {
                std::future::pending::<()>().await;
            }
            handle(seen, request).await
        }
    });
    (received, run_proxy(listener, router))
}

pub(super) fn run_proxy(listener: TcpListener, router: Router) -> ProxyRuntime {
    let serving = tonic::transport::Server::builder()
        .accept_http1(true)
        .add_routes(Routes::from(router))
        .serve_with_incoming(TcpListenerStream::new(listener));
    let runtime = Runtime::new().unwrap();
    runtime.spawn(serving);
    ProxyRuntime(Some(runtime))
}

pub(super) async fn cluster_with_proxies(proxies: ProxyAddresses, security: SecurityConfig) -> Vec<TestNode> {
    let streaming = roost_config::StreamingConfig::default();
    start_cluster(Some(EtcdGuard::open()), security, QuotaConfig::default(), streaming, proxies).await
}

pub(super) async fn listen() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    (listener, address)
}

/// Returns an insert of about this many bytes. Roost decodes only the names in it.
fn rows(bytes: usize) -> InsertRequest {
    InsertRequest { collection_name: "rows".into(), db_name: "x".repeat(bytes), ..InsertRequest::default() }
}

fn as_root<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("authorization", MetadataValue::from_static("cm9vdDpNaWx2dXM="));
    request
}

/// Inserts through `node` until a proxy has answered.
async fn insert_until_proxied(node: &TestNode) {
    let mut client = node.milvus().await;
    let inserting = async {
        loop {
            match client.insert(as_root(rows(0))).await.map(Response::into_inner) {
                Ok(result) => match result.status.unwrap() {
                    status if status.detail == PROXY_MARKER => return,
                    status => assert!([2, 100].contains(&status.code), "{status:?}"),
                },
                // Calls fail until the leader has created root and the proxy has been probed.
                Err(status) => assert!([Code::Unauthenticated, Code::Unavailable].contains(&status.code()), "{status}"),
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), inserting).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_go_to_the_proxy_that_registered() {
    let (listener, address) = listen().await;
    let port = address.rsplit_once(':').unwrap().1.parse().unwrap();
    let nodes = cluster_with_proxies(ProxyAddresses { fixed: Vec::new(), port }, SecurityConfig::default()).await;
    let mut client = nodes[1].milvus().await;
    let refused = client.insert(rows(0)).await.unwrap().into_inner().status.unwrap();
    assert_eq!(refused.code, 100, "the catalogue knows no such collection: {refused:?}");
    client.create_collection(new_collection("rows")).await.unwrap();
    let refused = client.insert(rows(0)).await.unwrap().into_inner().status.unwrap();
    assert!(refused.code == 2 && refused.reason.contains("start a proxy"), "{refused:?}");

    let (received, _serving) = serve(listener);
    proxies::register(&nodes[0], 21, "127.0.0.1:19529").await;
    for (node, bytes) in nodes.iter().zip([10, 100_000, 30 << 20]) {
        insert_until_proxied(node).await;
        received.lock().clear();
        let result = node.milvus().await.insert(as_root(rows(bytes))).await.unwrap().into_inner();
        assert_eq!(result.status.unwrap().detail, PROXY_MARKER);
        let (path, headers, length) = received.lock().pop().unwrap();
        assert_eq!(path, "/milvus.proto.milvus.MilvusService/Insert");
        assert_eq!(headers.get("authorization").unwrap(), "cm9vdDpNaWx2dXM=");
        assert_eq!(length, framed(&rows(bytes)).len());
    }
    // Roost serves catalog calls itself.
    nodes[2].milvus().await.describe_collection(describe("rows")).await.unwrap();
    assert!(received.lock().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_listed_proxy_gets_no_calls_after_its_session() {
    let (listener, address) = listen().await;
    let _proxy = serve(listener);
    let nodes = cluster_with_proxies(ProxyAddresses { fixed: vec![address], port: 1 }, SecurityConfig::default()).await;
    // A node may learn of both changes at once, so they are repeated.
    for id in 21..1000 {
        proxies::register(&nodes[0], id, "127.0.0.1:1").await;
        insert_until_proxied(&nodes[0]).await;
        proxies::leave(&nodes[0], id).await;
        if nodes[0].milvus().await.insert(rows(0)).await.is_err_and(|status| status.code() == Code::Unavailable) {
            return;
        }
    }
    panic!("the proxy still gets calls");
}

/// Each insert ends with an empty frame, and the proxy closes a connection after 100 non-final empty frames.
#[tokio::test(flavor = "multi_thread")]
async fn many_large_inserts_keep_their_connection() {
    let (listener, address) = listen().await;
    let _proxy = serve(listener);
    let nodes = cluster_with_proxies(ProxyAddresses { fixed: vec![address], port: 1 }, SecurityConfig::default()).await;
    insert_until_proxied(&nodes[0]).await;
    let mut client = nodes[0].milvus().await;
    for number in 0..120 {
        let status = client.insert(rows(1 << 20)).await.unwrap().into_inner().status.unwrap();
        assert_eq!(status.detail, PROXY_MARKER, "insert {number}: {status:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn another_proxy_takes_the_calls_of_a_dead_one() {
    let (one, first) = listen().await;
    let (two, second) = listen().await;
    let fixed = vec![first, second];
    let nodes = cluster_with_proxies(ProxyAddresses { fixed, port: 1 }, SecurityConfig::default()).await;
    let (to_one, one) = serve(one);
    let (to_two, _two) = serve(two);
    // Both proxies are found, and take turns.
    while to_one.lock().is_empty() || to_two.lock().is_empty() {
        insert_until_proxied(&nodes[0]).await;
    }
    drop(one);
    to_two.lock().clear();
    let mut client = nodes[0].milvus().await;
    for _ in 0..20 {
        let found = client.search(SearchRequest::default()).await.unwrap().into_inner();
        assert_eq!(found.status.unwrap().detail, PROXY_MARKER);
    }
    assert_eq!(to_two.lock().len(), 20);
}

#[tokio::test(flavor = "multi_thread")]
async fn callers_are_told_to_retry_while_the_only_proxy_restarts() {
    let (listener, address) = listen().await;
    let proxy = serve(listener);
    let nodes = cluster_with_proxies(ProxyAddresses { fixed: vec![address], port: 1 }, SecurityConfig::default()).await;
    insert_until_proxied(&nodes[0]).await;
    drop(proxy);
    let mut client = nodes[0].milvus().await;
    assert_eq!(client.search(SearchRequest::default()).await.unwrap_err().code(), Code::Unavailable);
    assert_eq!(client.insert(rows(0)).await.unwrap_err().code(), Code::Unavailable);
}

/// Returns the whole answer to a request of the REST API.
async fn post_rest(node: &TestNode, path: &str) -> String {
    let mut stream = TcpStream::connect(&node.client).await.unwrap();
    let body = r#"{"collectionName":"rows"}"#;
    let head = format!("POST {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\nAuthorization: {TOKEN}\r\n");
    let request = format!("{head}Content-Length: {}\r\n\r\n{body}", body.len());
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).await.unwrap();
    text
}

#[tokio::test(flavor = "multi_thread")]
async fn the_rest_api_is_forwarded_to_a_proxy() {
    let (listener, address) = listen().await;
    let nodes = cluster_with_proxies(ProxyAddresses { fixed: vec![address], port: 1 }, SecurityConfig::default()).await;
    let ask = async |path: &str| post_rest(&nodes[0], path).await;
    let refused = ask("/v2/vectordb/entities/search").await;
    assert!(refused.starts_with("HTTP/1.1 503") && refused.contains(r#""code":2"#), "{refused}");
    let (received, _serving) = serve(listener);
    let answered = async {
        loop {
            let answer = ask("/v2/vectordb/entities/search").await;
            if answer.starts_with("HTTP/1.1 200") {
                return answer;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let answer = tokio::time::timeout(Duration::from_secs(30), answered).await.unwrap();
    assert!(answer.ends_with(r#"{"code":0,"data":[]}"#), "{answer}");
    let (path, headers, length) = received.lock().pop().unwrap();
    assert_eq!((path.as_str(), length), ("/v2/vectordb/entities/search", 25));
    assert_eq!(headers.get("authorization").unwrap(), TOKEN);
    assert!(ask("/v2/other").await.starts_with("HTTP/1.1 404"));
}

/// The proxy's kernel accepts connections, but the proxy never answers.
#[tokio::test(flavor = "multi_thread")]
async fn another_proxy_answers_the_callers_of_a_hanging_one() {
    let (one, first) = listen().await;
    let (two, second) = listen().await;
    let nodes =
        cluster_with_proxies(ProxyAddresses { fixed: vec![first, second], port: 1 }, SecurityConfig::default()).await;
    let hangs = Arc::new(AtomicBool::new(false));
    let (to_one, _one) = serve_until(one, hangs.clone());
    let (to_two, _two) = serve(two);
    while to_one.lock().is_empty() || to_two.lock().is_empty() {
        insert_until_proxied(&nodes[0]).await;
    }
    hangs.store(true, Ordering::Relaxed);
    let searching = (0..4).map(|_| async {
        let found = nodes[0].milvus().await.search(SearchRequest::default()).await.unwrap().into_inner();
        assert_eq!(found.status.unwrap().detail, PROXY_MARKER);
    });
    tokio::time::timeout(Duration::from_secs(60), futures::future::join_all(searching)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_roost_node_is_not_a_proxy() {
    let nodes = cluster().await;
    let mut request = Request::new(rows(10));
    request.metadata_mut().insert("relayed-by-roost", MetadataValue::from_static("1"));
    let refused = nodes[0].milvus().await.insert(request).await.unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition);
}

#[tokio::test(flavor = "multi_thread")]
async fn rejected_inserts_do_not_reach_a_proxy() {
    let (listener, address) = listen().await;
    let (received, _serving) = serve(listener);
    let security = SecurityConfig { authorization_enabled: true, bcrypt_cost: 4, ..SecurityConfig::default() };
    let nodes = cluster_with_proxies(ProxyAddresses { fixed: vec![address], port: 1 }, security).await;
    // Root may insert.
    insert_until_proxied(&nodes[0]).await;
    received.lock().clear();
    let refused = nodes[0].milvus().await.insert(rows(10)).await.unwrap_err();
    assert_eq!(refused.code(), Code::Unauthenticated);
    // This proxy would accept every caller.
    let refused = post_rest(&nodes[0], "/v2/vectordb/entities/search").await;
    assert!(refused.starts_with("HTTP/1.1 503") && refused.contains("authorizationEnabled"), "{refused}");
    assert!(received.lock().is_empty());
}

/// A real proxy sends headers first, and gRPC's status in trailers.
#[tokio::test(flavor = "multi_thread")]
async fn the_rest_api_reaches_a_proxy_that_checks_users() {
    let (listener, address) = listen().await;
    let router = Router::new().fallback(async |request: HttpRequest| {
        if request.headers().contains_key("authorization") {
            return handle(RequestLog::default(), request).await;
        }
        let trailers = HeaderMap::from_iter([("grpc-status".parse().unwrap(), (Code::Unauthenticated as i32).into())]);
        let frames = futures::stream::iter([Ok::<_, tonic::Status>(http_body::Frame::trailers(trailers))]);
        ::http::Response::new(axum::body::Body::new(http_body_util::StreamBody::new(frames)))
    });
    let _proxy = run_proxy(listener, router);
    let security = SecurityConfig { authorization_enabled: true, bcrypt_cost: 4, ..SecurityConfig::default() };
    let nodes = cluster_with_proxies(ProxyAddresses { fixed: vec![address], port: 1 }, security).await;
    insert_until_proxied(&nodes[0]).await;
    let answer = post_rest(&nodes[0], "/v2/vectordb/entities/search").await;
    assert!(answer.ends_with(r#"{"code":0,"data":[]}"#), "{answer}");
}
