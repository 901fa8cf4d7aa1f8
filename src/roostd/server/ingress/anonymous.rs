//! Calls that need no password: logins at the etcd API, health and reflection. They are small and take no place of
//! other calls. While their requests arrive, they wait in a lobby.

use bytes::Bytes;
use http::{Request, Response, StatusCode, Version};
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use roost_core::rpc::body::held;
use roost_core::rpc::{HttpService, local, source};
use tonic::body::Body;
use tonic::{Code, Status};

use super::dispatch::{Ingress, Side, grpc_code, plain};
use super::{etcd, inflate};
use crate::budget::{Account, Group};
use crate::etcd::error::{NO_LEADER, REQUEST_TOO_LARGE, TIMEOUT, TOO_MANY_REQUESTS};
use crate::limits;

const AUTHENTICATE: &str = "/etcdserverpb.Auth/Authenticate";
/// The calls of the etcd API that need no token.
pub(super) const LOGINS: [&str; 2] = [AUTHENTICATE, "/etcdserverpb.Auth/AuthStatus"];
/// Enough for the longest secret, even if JSON escapes each byte.
const LOGIN_BYTES_MAX: usize = 8 << 10;

/// Serves one of [`LOGINS`].
pub(super) async fn login(ingress: &Ingress, inner: impl HttpService, request: Request<Body>) -> Response<Body> {
    if etcd::leader_required(ingress, request.headers()).is_some_and(|health| health.without_quorum()) {
        return NO_LEADER.status().into_http();
    }
    let (source, is_password) = (source(&request), request.uri().path() == AUTHENTICATE);
    let account = Account::of(request.extensions()).clone();
    let (parts, body) = match inflate::plain(request, LOGIN_BYTES_MAX, &ingress.budgets(Side::Client).inflating) {
        Ok(request) => request.into_parts(),
        Err(status) => return status.into_http(),
    };
    let response = match read_login(ingress, body).await {
        Ok(bytes) => local(inner, Request::from_parts(parts, Body::new(Full::new(bytes)))).await,
        Err(status) => return status.into_http(),
    };
    match Status::from_header_map(response.headers()).filter(|status| status.code() != Code::Ok) {
        None if is_password => {
            account.move_to(Group::Milvus);
            drop(etcd::record_login(ingress, source));
        }
        Some(wrong) if wrong.code() == Code::InvalidArgument => {
            ingress.etcd_denials.record("", source, AUTHENTICATE, wrong.message());
        }
        _ => {}
    }
    response
}

/// Reads the body of a login, in gRPC or JSON.
pub(super) async fn read_login(ingress: &Ingress, body: Body) -> Result<Bytes, Status> {
    let reading = tokio::time::timeout(limits::CALL_TIME_DEFAULT, copy(Limited::new(body, LOGIN_BYTES_MAX)));
    let read = ingress.logins_arriving.during(reading).await.ok_or_else(|| TOO_MANY_REQUESTS.status())?;
    read.map_err(|_| TIMEOUT.status())?
}

/// Copies the pieces, because a small one may keep the whole read buffer of its connection in memory.
async fn copy(mut body: Limited<Body>) -> Result<Bytes, Status> {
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
pub(super) async fn other(ingress: &Ingress, inner: impl HttpService, request: Request<Body>) -> Response<Body> {
    let (is_grpc, source) = (is_grpc(&request), source(&request));
    let path = request.uri().path().to_owned();
    // Nothing can end a stream that its caller does not read, so new ones are refused.
    let Ok(room) = ingress.other_streams.clone().try_acquire_many_owned(stream_weight(&path)) else {
        return Status::resource_exhausted("too many such streams are open on this node").into_http();
    };
    let small = request.map(|body| Body::new(Limited::new(body, limits::OTHER_CALL_BYTES_MAX)));
    let answer = match ingress.others.during(tokio::time::timeout(limits::CALL_TIME_DEFAULT, local(inner, small))).await
    {
        Some(Ok(answer)) => answer.map(|body| held(ingress.lasting(body), room)),
        Some(Err(_)) => Status::deadline_exceeded("the request did not come in time").into_http(),
        None => Status::resource_exhausted("too many calls are in progress on this node").into_http(),
    };
    if answer.status() == StatusCode::UNAUTHORIZED {
        ingress.etcd_denials.record("", source, &path, "the token is missing or wrong");
    }
    if grpc_code(answer.headers()) != Code::Unimplemented as i32 {
        return answer;
    }
    if !is_grpc {
        // Such a client would take a gRPC error for a success.
        return plain(StatusCode::NOT_FOUND);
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
