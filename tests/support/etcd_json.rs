//! A transport that sends the calls of gRPC clients through etcd's JSON gateway. It converts both requests and
//! responses, so comparing two servers through it also tests their JSON conversions.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use http::{HeaderMap, HeaderValue, Request, Response, header};
use http_body_util::{BodyExt, Full};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use prost::Message;
use prost_reflect::{DescriptorPool, DeserializeOptions, DynamicMessage, MethodDescriptor, SerializeOptions};
use serde_json::Value;
use tonic::body::Body;
use tonic::{Code, Status};
use tower::Service;

/// The gateway path of each RPC that the tests compare.
const PATHS: [(&str, &str); 10] = [
    ("Range", "kv/range"),
    ("Put", "kv/put"),
    ("DeleteRange", "kv/deleterange"),
    ("Txn", "kv/txn"),
    ("Compact", "kv/compaction"),
    ("LeaseGrant", "lease/grant"),
    ("LeaseRevoke", "lease/revoke"),
    ("LeaseKeepAlive", "lease/keepalive"),
    ("LeaseTimeToLive", "lease/timetolive"),
    ("LeaseLeases", "lease/leases"),
];

#[derive(Clone)]
pub struct JsonTransport {
    address: String,
    client: Client<HttpConnector, Full<Bytes>>,
    pool: DescriptorPool,
}

impl JsonTransport {
    pub fn new(address: &str) -> Self {
        let pool = DescriptorPool::decode(roost_state_machine::pb::FILE_DESCRIPTOR_SET).unwrap();
        let client = Client::builder(TokioExecutor::new()).build_http();
        JsonTransport { address: address.to_owned(), client, pool }
    }

    async fn call(self, request: Request<Body>) -> Result<Response<Body>, Status> {
        let (service, name) = request.uri().path().trim_start_matches('/').split_once('/').unwrap();
        let method = self.pool.get_service_by_name(service).unwrap().methods().find(|method| method.name() == name);
        let method = method.unwrap();
        let path = PATHS.iter().find(|(rpc, _)| *rpc == name).unwrap_or_else(|| panic!("{name} has no path")).1;
        let mut messages = request.into_body().collect().await?.to_bytes();
        let mut text = String::new();
        while let Some(message) = read_frame(&mut messages) {
            text += &to_json(&method, message);
        }
        let post = Request::post(format!("http://{}/v3/{path}", self.address)).body(Full::from(text)).unwrap();
        let unreachable = |error: &dyn std::error::Error| Status::unavailable(error.to_string());
        let response = self.client.request(post).await.map_err(|error| unreachable(&error))?;
        let status = response.status();
        let text = response.into_body().collect().await.map_err(|error| unreachable(&error))?.to_bytes();
        let values = serde_json::Deserializer::from_slice(&text).into_iter::<Value>();
        let mut replies = BytesMut::new();
        for value in values.map(|value| value.unwrap_or_else(|error| panic!("{path}: {error}: {status} {text:?}"))) {
            let result = if method.is_server_streaming() { value["result"].clone() } else { value.clone() };
            if !status.is_success() || result.is_null() {
                let code = value["code"].as_i64().unwrap_or_else(|| panic!("{path}: no code: {status} {value}"));
                assert_eq!(value["error"], value["message"], "{path}: {value}");
                let message = value["message"].as_str().unwrap_or_default();
                return Err(Status::new(Code::from_i32(i32::try_from(code).unwrap()), message));
            }
            let options = DeserializeOptions::new().deny_unknown_fields(true);
            let reply = DynamicMessage::deserialize_with_options(method.output(), result, &options);
            write_frame(&reply.unwrap_or_else(|error| panic!("{path}: {error}: {value}")), &mut replies);
        }
        let trailers = HeaderMap::from_iter([(header::HeaderName::from_static("grpc-status"), HeaderValue::from(0))]);
        let body = Full::new(replies.freeze()).with_trailers(std::future::ready(Some(Ok(trailers))));
        let mut response = Response::new(Body::new(body));
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        Ok(response)
    }
}

fn read_frame(messages: &mut Bytes) -> Option<Bytes> {
    let length = messages.get(1..5)?.try_into().map(u32::from_be_bytes).unwrap();
    messages.advance(5);
    Some(messages.split_to(length as usize))
}

fn write_frame(message: &DynamicMessage, frames: &mut BytesMut) {
    frames.put_u8(0);
    frames.put_u32(message.encoded_len().try_into().unwrap());
    message.encode(frames).unwrap();
}

fn to_json(method: &MethodDescriptor, message: Bytes) -> String {
    let message = DynamicMessage::decode(method.input(), message).unwrap();
    let mut text = Vec::new();
    let options = SerializeOptions::new().use_proto_field_name(true);
    message.serialize_with_options(&mut serde_json::Serializer::new(&mut text), &options).unwrap();
    String::from_utf8(text).unwrap()
}

impl Service<Request<Body>> for JsonTransport {
    type Response = Response<Body>;
    type Error = Status;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, Status>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let transport = self.clone();
        Box::pin(async move { Ok(JsonTransport::call(transport, request).await.unwrap_or_else(Status::into_http)) })
    }
}
