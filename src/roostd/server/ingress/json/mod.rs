//! etcd's JSON gateway: clients may send every call of the etcd API as a POST to a path below `/v3/`.
//!
//! A layer before the ingress converts the request to a gRPC call, and the reply to JSON. Therefore authentication,
//! limits, timeouts and metrics are those of gRPC.

mod paths;
mod reply;
mod request;

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, Uri, Version, header};
use paths::PATHS;
use prost::Message;
use prost_reflect::DescriptorPool;
use prost_types::{FileDescriptorProto, FileDescriptorSet};
use request::Converter;
use roost_cluster::rpc::json::JsonMethod;
use roost_cluster::rpc::{Dispatch, HttpService, Middleware};
use roost_state_machine::pb;
use tonic::body::Body;
use tonic::{Code, Status};
use tower::ServiceExt;

use super::anonymous::{LOGIN_PATHS, read_login};
use super::state::Ingress;
use crate::budget::{CallerGroup, MemoryAccount, MemoryCharge};
use crate::etcd::access::EtcdGuard;

const PREFIX: &str = "/v3/";
/// The prefix before etcd 3.4. etcd still accepts it.
const OLD_PREFIX: &str = "/v3beta/";
/// Packages of the etcd v3 API.
const ETCD_PACKAGES: [&str; 3] = ["etcdserverpb", "v3lockpb", "v3electionpb"];
/// Packages with messages that the API's services use.
const ETCD_MESSAGES: [&str; 2] = ["mvccpb", "authpb"];
/// The prefix of HTTP headers that are metadata of the call.
const METADATA_PREFIX: &str = "grpc-metadata-";
/// HTTP headers that are passed on to the call.
const FORWARDED_HEADERS: [&str; 3] = ["authorization", "grpc-timeout", "traceparent"];

/// Translates JSON requests into gRPC calls of the etcd API, and passes them to the ingress.
pub struct JsonGateway {
    methods: HashMap<&'static str, Arc<JsonMethod>>,
    ingress: Arc<Ingress>,
    guard: EtcdGuard,
    converter: Converter,
}

impl JsonGateway {
    pub fn new(ingress: Arc<Ingress>, guard: EtcdGuard) -> Result<Arc<Self>, crate::server::ServerError> {
        // The descriptors of Milvus' messages would take megabytes of memory.
        let is_etcd =
            |file: &FileDescriptorProto| ETCD_PACKAGES.iter().chain(&ETCD_MESSAGES).any(|name| *name == file.package());
        let all = FileDescriptorSet::decode(pb::FILE_DESCRIPTOR_SET)?;
        let file = all.file.into_iter().filter(is_etcd).collect();
        let pool = DescriptorPool::from_file_descriptor_set(FileDescriptorSet { file })?;
        let method = |(path, service, name): &(&'static str, &str, &str)| {
            Some((*path, Arc::new(JsonMethod::find(&pool, service, name)?)))
        };
        let methods = PATHS.iter().filter_map(method).collect();
        Ok(Arc::new(JsonGateway { methods, ingress, guard, converter: Converter::default() }))
    }

    async fn serve(self: Arc<Self>, inner: impl HttpService, request: Request<Body>) -> Response<Body> {
        let path = request.uri().path();
        let method = match path.strip_prefix(OLD_PREFIX) {
            Some(rest) => self.methods.get(format!("{PREFIX}{rest}").as_str()),
            None => self.methods.get(path),
        };
        let Some(method) = method else { return status_response(StatusCode::NOT_FOUND) };
        if request.method() != Method::POST {
            return status_response(StatusCode::METHOD_NOT_ALLOWED);
        }
        if request.headers().contains_key(header::ORIGIN) && self.guard.is_open() {
            // Otherwise every web page that is open on this machine could write keys.
            let reason = "etcdserver: web pages may not call an API that requires no secret";
            return reply::error_response(&Status::permission_denied(reason));
        }
        let parse_error = Arc::new(OnceLock::new());
        let account = MemoryAccount::for_request(request.extensions()).clone();
        let (mut parts, body) = request.into_parts();
        parts.headers = metadata(&parts.headers);
        let body = match self.convert(method, &parts.headers, &account, body, &parse_error).await {
            Ok(body) => body,
            Err(status) => return reply::error_response(&status),
        };
        let Ok(target) = PathAndQuery::try_from(method.path()) else { return status_response(StatusCode::NOT_FOUND) };
        parts.uri = Uri::from(target);
        parts.version = Version::HTTP_2;
        let response = match inner.oneshot(Request::from_parts(parts, body)).await {
            Ok(response) => response,
            Err(impossible) => match impossible {},
        };
        if method.is_streaming() {
            reply::stream(method.clone(), response, &account, &parse_error).await
        } else {
            reply::unary(method.clone(), response, &account).await
        }
    }

    /// Returns the gRPC request body. Without a valid token the body is not read, and the ingress rejects the call.
    async fn convert(
        &self,
        method: &Arc<JsonMethod>,
        metadata: &HeaderMap,
        account: &Arc<MemoryAccount>,
        body: Body,
        parse_error: &Arc<OnceLock<Status>>,
    ) -> Result<Body, Status> {
        if LOGIN_PATHS.contains(&method.path().as_str()) {
            let request = self.converter.convert(method, read_login(&self.ingress, body).await?).await?;
            return Ok(Body::new(http_body_util::Full::new(request)));
        }
        if self.guard.admit(metadata).is_err() {
            return Ok(Body::empty());
        }
        // All admitted etcd clients share the memory budget of Milvus' processes.
        account.move_to(CallerGroup::Milvus);
        let charge = MemoryCharge::new(account, 0);
        let converter = self.converter.clone();
        if method.is_client_streaming() {
            Ok(request::stream(converter, method.clone(), body, charge, parse_error.clone()))
        } else {
            request::unary(&converter, method, body, &charge).await
        }
    }
}

fn metadata(headers: &HeaderMap) -> HeaderMap {
    let mut metadata = HeaderMap::new();
    for (name, value) in headers {
        let name = match name.as_str().strip_prefix(METADATA_PREFIX) {
            Some(key) => HeaderName::try_from(key).ok(),
            None => FORWARDED_HEADERS.contains(&name.as_str()).then(|| name.clone()),
        };
        if let Some(name) = name {
            metadata.append(name, value.clone());
        }
    }
    metadata.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    metadata.insert(header::TE, HeaderValue::from_static("trailers"));
    metadata
}

fn status_response(status: StatusCode) -> Response<Body> {
    let text = format!("{}\n", status.canonical_reason().unwrap_or_default());
    let mut response = Response::new(Body::new(http_body_util::Full::new(bytes::Bytes::from(text))));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    response
}

/// The layer of the client listener. It has no gateway if the etcd API is off.
#[derive(Clone)]
pub struct JsonLayer(pub Option<Arc<JsonGateway>>);

impl Middleware for JsonLayer {
    fn handle(&self, inner: &impl HttpService, request: Request<Body>) -> Dispatch {
        let path = request.uri().path();
        if !path.starts_with(PREFIX) && !path.starts_with(OLD_PREFIX) {
            return Dispatch::Pass(request);
        }
        let gateway = self.0.clone();
        let inner = inner.clone();
        Dispatch::Respond(Box::pin(async move {
            match gateway {
                Some(gateway) => gateway.serve(inner, request).await,
                None => reply::error_response(&Status::new(Code::Unimplemented, API_DISABLED)),
            }
        }))
    }
}

const API_DISABLED: &str = "the etcd API is off at this node: etcd.enabled turns it on";

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::super::methods::MethodRegistry;
    use super::*;

    #[test]
    fn every_call_of_the_api_has_a_path() {
        let methods = MethodRegistry::for_tests().unwrap();
        let declared: BTreeSet<String> =
            methods.iter().filter(|(_, method)| method.etcd.is_some()).map(|(path, _)| path.to_owned()).collect();
        let mapped: BTreeSet<String> = PATHS.iter().map(|(_, service, name)| format!("/{service}/{name}")).collect();
        assert_eq!(mapped, declared);
    }

    #[test]
    fn only_allowed_headers_become_metadata() {
        let headers = [
            ("grpc-metadata-hasleader", "true"),
            ("authorization", "token"),
            ("grpc-timeout", "1S"),
            ("content-length", "7"),
            ("host", "x"),
            ("te", "deflate"),
        ];
        let headers = headers.map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)));
        let metadata = metadata(&HeaderMap::from_iter(headers));
        let mut names: Vec<&str> = metadata.keys().map(HeaderName::as_str).collect();
        names.sort();
        assert_eq!(names, ["authorization", "content-type", "grpc-timeout", "hasleader", "te"]);
        assert_eq!(metadata[header::TE], "trailers");
    }
}
