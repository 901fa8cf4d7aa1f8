//! Tests that unauthenticated callers cannot exhaust the resources that authenticated callers need.

use std::time::Duration;

use futures::future::join_all;
use http_body_util::StreamBody;
use prost_reflect::DescriptorPool;
use roost::pb::milvus::QueryRequest;
use tonic::Status;
use tower::ServiceExt;

use super::*;
use crate::support::client::channel;

/// Shorter than a node's timeout for reading a request body.
const REPLY_TIMEOUT: Duration = Duration::from_secs(8);
const PUT: &str = r#"{"key":"YQ==","value":"YQ=="}"#;

/// Starts uploads and withholds their last byte.
async fn stall_uploads(address: &str, path: &str, authorization: &str, count: usize, bytes: usize) -> Vec<TcpStream> {
    let body = vec![b' '; bytes];
    let mut streams = Vec::new();
    for _ in 0..count {
        streams.push(upload(address, path, authorization, bytes + 1, &body).await);
    }
    streams
}

async fn assert_refused(uploads: Vec<TcpStream>, code: u16, text: &str) {
    let responses = tokio::time::timeout(REPLY_TIMEOUT, join_all(uploads.into_iter().map(read_response))).await;
    for response in responses.expect("the node does not wait for the rest") {
        assert!(response.0 == code && response.1.contains(text), "{response:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unfinished_uploads_do_not_fill_the_budget_of_the_etcd_api() {
    let cluster = start(1, auth_settings()).await;
    let address = cluster.addrs(1).client;
    let puts = stall_uploads(&address, "/v3/kv/put", "", 128, 2 << 20).await;
    let logins = stall_uploads(&address, "/v3/auth/authenticate", "", 16, 64 << 10).await;
    let token = log_in(&address, SECRET).await.unwrap();
    assert_eq!(post(&address, "/v3/kv/put", &token, PUT).await.0, 200);
    assert_refused(puts, 400, "user name is empty").await;
    assert_refused(logins, 400, "request is too large").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn json_is_converted_only_for_a_caller_with_a_token() {
    let cluster = start(1, auth_settings()).await;
    let address = cluster.addrs(1).client;
    let token = log_in(&address, SECRET).await.unwrap();
    // The invalid key at the end is detected only if the node converts the JSON.
    let long = |key: &str| format!(r#"{{"unknown":[{}0],"key":"{key}"}}"#, "0,".repeat(100_000));
    for (authorization, key, code, text) in
        [("wrong", "!", 401, "invalid auth token"), (&*token, "!", 400, "not base64"), (&*token, "YQ==", 200, "header")]
    {
        let response = post(&address, "/v3/kv/put", authorization, &long(key)).await;
        assert!(response.0 == code && response.1.contains(text), "{response:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unfinished_uploads_to_the_rest_api_do_not_fill_the_budget_of_reads() {
    let cluster = start_with_proxy(1).await;
    let address = cluster.addrs(1).client;
    let search = "/v2/vectordb/entities/search";
    let mut uploads = stall_uploads(&address, search, "", 512, 1 << 20).await;
    uploads.extend(stall_uploads(&address, search, "Bearer root:wrong", 4, 1024).await);
    // Only a proxy can verify API keys, so these requests are forwarded under a separate budget.
    assert_eq!(post(&address, search, "Bearer key", "{}").await.0, 200);
    let mut with_keys = Vec::new();
    soon("that budget is full", async || {
        with_keys.extend(stall_uploads(&address, search, "Bearer key", 8, 1024).await);
        (post(&address, search, "Bearer key", "{}").await.0 == 503).then_some(())
    })
    .await;
    let query = QueryRequest { collection_name: "books".into(), ..QueryRequest::default() };
    let queried = cluster.client(1).milvus.query(as_root(query)).await.unwrap().into_inner();
    assert_eq!(queried.status, None, "the proxy has answered");
    assert_eq!(post(&address, search, ROOT, "{}").await.0, 200);
    assert_refused(uploads, 401, "1800").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_method_of_any_listener_waits_for_the_body_of_a_caller_without_a_password() {
    let cluster = start_with_proxy(1).await;
    let at = cluster.addrs(1);
    let pool = DescriptorPool::decode(roost::pb::FILE_DESCRIPTOR_SET).unwrap();
    for address in [at.client, at.internal, at.peer] {
        let channel = channel(&address);
        for method in pool.services().flat_map(|service| service.methods().collect::<Vec<_>>()) {
            if ["Authenticate", "AuthStatus"].contains(&method.name()) {
                continue;
            }
            let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
            let endless = StreamBody::new(futures::stream::pending::<Result<http_body::Frame<Bytes>, Status>>());
            let request = http::Request::post(&path).header("content-type", "application/grpc");
            let request = request.header("grpc-encoding", "gzip").body(Body::new(endless)).unwrap();
            let response =
                tokio::time::timeout(REPLY_TIMEOUT, channel.clone().oneshot(request)).await.expect(&path).unwrap();
            let status = Status::from_header_map(response.headers()).expect(&path);
            let is_refusal = matches!(status.code(), tonic::Code::Unauthenticated | tonic::Code::Unimplemented);
            assert!(is_refusal || status.message().contains("user name is empty"), "{address}{path}: {status}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn open_streams_of_reflection_are_limited() {
    let cluster = start(1, auth_settings()).await;
    let channel = channel(&cluster.addrs(1).client);
    let open = async || {
        let never = StreamBody::new(futures::stream::pending::<Result<http_body::Frame<bytes::Bytes>, Status>>());
        let request = http::Request::post("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo");
        let request = request.header("content-type", "application/grpc").body(tonic::body::Body::new(never));
        channel.clone().oneshot(request.unwrap()).await.unwrap()
    };
    let streams = join_all((0..70).map(|_| open())).await;
    assert_eq!(streams.iter().filter(|stream| !stream.headers().contains_key("grpc-status")).count(), 64);
}
