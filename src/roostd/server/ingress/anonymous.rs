//! Serves calls that need no authentication: etcd logins, health checks and reflection. They are small, and have their
//! own concurrency limits, so they cannot starve other calls.

use bytes::Bytes;
use http::{Request, Response, StatusCode, Version};
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use roost_cluster::rpc::body::with_guard;
use roost_cluster::rpc::{HttpService, call_local, remote_addr};
use tonic::body::Body;
use tonic::{Code, Status};

use super::active_call::ListenerKind;
use super::reply_status::{empty_response, grpc_code};
use super::state::Ingress;
use super::{decompress, etcd};
use crate::budget::{CallerGroup, MemoryAccount};
use crate::etcd::error::{NO_LEADER, REQUEST_TOO_LARGE, TIMEOUT, TOO_MANY_REQUESTS};
use crate::limits;

const AUTHENTICATE: &str = "/etcdserverpb.Auth/Authenticate";
/// The calls of the etcd API that need no token.
pub(super) const LOGIN_PATHS: [&str; 2] = [AUTHENTICATE, "/etcdserverpb.Auth/AuthStatus"];
/// Enough for the longest secret, even if JSON escapes each byte.
const LOGIN_BYTES_MAX: usize = 8 << 10;

/// Serves one of [`LOGIN_PATHS`].
pub(super) async fn login(ingress: &Ingress, inner: impl HttpService, request: Request<Body>) -> Response<Body> {
    if etcd::health_if_leader_required(ingress, request.headers()).is_some_and(|health| health.is_quorum_lost()) {
        return NO_LEADER.status().into_http();
    }
    let source = remote_addr(&request);
    let is_authenticate = request.uri().path() == AUTHENTICATE;
    let account = MemoryAccount::for_request(request.extensions()).clone();
    let (parts, body) = match decompress::wrap_request(
        request,
        LOGIN_BYTES_MAX,
        &ingress.permits(ListenerKind::Client).decompression,
    ) {
        Ok(request) => request.into_parts(),
        Err(status) => return status.into_http(),
    };
    let response = match read_login(ingress, body).await {
        Ok(bytes) => call_local(inner, Request::from_parts(parts, Body::new(Full::new(bytes)))).await,
        Err(status) => return status.into_http(),
    };
    match Status::from_header_map(response.headers()).filter(|status| status.code() != Code::Ok) {
        None if is_authenticate => account.move_to(CallerGroup::Milvus),
        Some(error) if error.code() == Code::InvalidArgument => {
            ingress.etcd_denials.record("", source, AUTHENTICATE, error.message());
        }
        _ => {}
    }
    response
}

/// Reads the body of a login, in gRPC or JSON.
pub(super) async fn read_login(ingress: &Ingress, body: Body) -> Result<Bytes, Status> {
    let reading = tokio::time::timeout(limits::CALL_TIMEOUT_DEFAULT, copy_body(Limited::new(body, LOGIN_BYTES_MAX)));
    let read = ingress.pending_logins.run(reading).await.ok_or_else(|| TOO_MANY_REQUESTS.status())?;
    read.map_err(|_| TIMEOUT.status())?
}

/// Copies the chunks, because a small chunk may pin the connection's whole read buffer.
async fn copy_body(mut body: Limited<Body>) -> Result<Bytes, Status> {
    let mut bytes = Vec::new();
    while let Some(frame) = body.frame().await {
        match frame {
            Ok(frame) => bytes.extend_from_slice(&frame.into_data().unwrap_or_default()),
            Err(error) if error.is::<LengthLimitError>() => return Err(REQUEST_TOO_LARGE.status()),
            Err(error) => return Err(Status::from_error(error)),
        }
    }
    Ok(bytes.into())
}

/// Serves health and reflection, and returns UNIMPLEMENTED for unknown methods.
pub(super) async fn serve_other(ingress: &Ingress, inner: impl HttpService, request: Request<Body>) -> Response<Body> {
    let is_grpc = is_grpc(&request);
    let source = remote_addr(&request);
    let path = request.uri().path().to_owned();
    // A stream that its caller does not read cannot be evicted, so reject new streams instead.
    let Ok(permit) = ingress.other_streams.clone().try_acquire_many_owned(stream_weight(&path)) else {
        return Status::resource_exhausted("too many such streams are open on this node").into_http();
    };
    let limited = request.map(|body| Body::new(Limited::new(body, limits::OTHER_CALL_BYTES_MAX)));
    let response = match ingress
        .other_calls
        .run(tokio::time::timeout(limits::CALL_TIMEOUT_DEFAULT, call_local(inner, limited)))
        .await
    {
        Some(Ok(response)) => response.map(|body| with_guard(ingress.until_shutdown(body), permit)),
        Some(Err(_)) => Status::deadline_exceeded("the request did not come in time").into_http(),
        None => Status::resource_exhausted("too many calls are in progress on this node").into_http(),
    };
    if response.status() == StatusCode::UNAUTHORIZED {
        ingress.etcd_denials.record("", source, &path, "the token is missing or wrong");
    }
    if grpc_code(response.headers()) != Code::Unimplemented as i32 {
        return response;
    }
    if !is_grpc {
        // A plain HTTP client would mistake a gRPC error, which has HTTP status 200, for a success.
        return empty_response(StatusCode::NOT_FOUND);
    }
    Status::unimplemented(format!("Roost {} does not serve {path} on this port", crate::BUILD)).into_http()
}

/// Returns how much of [`limits::HEALTH_WATCHES_MAX`] a call takes until its reply has ended.
fn stream_weight(path: &str) -> u32 {
    match path {
        "/grpc.health.v1.Health/Watch" => 1,
        _ if path.starts_with("/grpc.reflection.") => limits::WATCHES_PER_REFLECTION,
        _ => 0,
    }
}

fn is_grpc(request: &Request<Body>) -> bool {
    let content = request.headers().get(http::header::CONTENT_TYPE);
    request.version() == Version::HTTP_2 && content.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}
