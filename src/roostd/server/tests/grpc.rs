//! Tests of the gRPC wire details that clients in other languages depend on.

use std::io::Write;

use bytes::Bytes;
use http_body::Body as _;
use http_body_util::{BodyExt, Full};
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;

use super::*;

struct RawReply {
    headers: ::http::HeaderMap,
    /// Whether the headers ended the stream.
    is_headers_only: bool,
    message: Bytes,
}

async fn send(node: &TestNode, method: &str, encoding: &str, message: &[u8]) -> RawReply {
    let flag = [u8::from(encoding != "identity")];
    let frame = [&flag[..], &u32::try_from(message.len()).unwrap().to_be_bytes(), message].concat();
    let request = ::http::Request::post(format!("http://{}/milvus.proto.milvus.MilvusService/{method}", node.client))
        .header("content-type", "application/grpc")
        .header("grpc-encoding", encoding)
        .body(Full::new(Bytes::from(frame)))
        .unwrap();
    let client = Client::builder(TokioExecutor::new()).http2_only(true).build_http();
    let (parts, body) = client.request(request).await.unwrap().into_parts();
    let is_headers_only = body.is_end_stream();
    let bytes = body.collect().await.unwrap().to_bytes();
    RawReply { headers: parts.headers, is_headers_only, message: bytes.slice(bytes.len().min(5)..) }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_error_of_grpc_ends_its_stream_on_every_node() {
    // The field db_name, which is not UTF-8.
    let malformed = [0x12, 1, 0xff];
    for node in &cluster().await {
        for (method, code) in
            [("CreateDatabase", Code::Internal), ("ShowCollections", Code::Internal), ("Unheard", Code::Unimplemented)]
        {
            let reply = send(node, method, "identity", &malformed).await;
            let status = tonic::Status::from_header_map(&reply.headers).unwrap();
            assert_eq!((status.code(), reply.is_headers_only), (code, true), "{method} at node {}", node.raft.id);
            assert!(code != Code::Unimplemented || status.message().contains(method), "{status}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn compressed_calls_are_checked_and_executed_like_plain_ones() {
    let nodes = cluster().await;
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(&new_collection("gzip").encode_to_vec()).unwrap();
    let zstd = zstd::encode_all(new_collection("zstd").encode_to_vec().as_slice(), 1).unwrap();
    for (encoding, message) in [("gzip", gzip.finish().unwrap()), ("zstd", zstd)] {
        let reply = send(&nodes[1], "CreateCollection", encoding, &message).await;
        assert_eq!(reply.headers.get("grpc-status"), None, "{:?}", reply.headers);
        assert_eq!(common::Status::decode(reply.message).unwrap().code, 0);
        let found = nodes[2].milvus().await.describe_collection(describe(encoding)).await.unwrap().into_inner();
        assert_eq!(found.collection_name, encoding);
    }
    let damaged = send(&nodes[1], "CreateCollection", "gzip", b"plain text").await;
    let status = tonic::Status::from_header_map(&damaged.headers).unwrap();
    assert!(status.code() == Code::InvalidArgument && status.message().contains("cannot inflate"), "{status}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_list_of_segments_is_on_the_wire() {
    let nodes = cluster().await;
    nodes[0].milvus().await.create_collection(new_collection("ab")).await.unwrap();
    let request = FlushRequest { collection_names: vec!["ab".into()], ..FlushRequest::default() };
    let reply = send(&nodes[1], "Flush", "identity", &request.encode_to_vec()).await.message;
    // What Milvus sends for the fields 3 and 4.
    let expected = b"\x1a\x06\x0a\x02ab\x12\x00\x22\x06\x0a\x02ab\x12\x00";
    assert!(reply.windows(expected.len()).any(|part| part == expected), "{reply:?}");
}
