//! Milvus' REST API, which only proxies serve. Roost verifies the password before it reads the body, and the proxy
//! checks the privileges.

use std::time::Instant;

use http::{Method as Verb, Request, Response, StatusCode, header};
use roost_core::access::{Credential, Guard};
use roost_core::cluster::call::Call;
use roost_core::error::Rejection;
use roost_core::limits;
use roost_core::rpc::body::held;
use roost_core::rpc::source;
use roost_core::trace::{self, Phase};
use tonic::Code;
use tonic::body::Body;

use super::audit;
use super::dispatch::Ingress;
use super::proxied::{REPLAYED_BYTES_MAX, in_time};
use crate::budget::body::{BodyError, begin, no_room};
use crate::budget::{Account, Group};
use crate::gateway::dataplane::{DataPlane, ForwardedRequest, NO_PROXY, Protocol};
use crate::monitor::calls::Record;

/// Path prefixes of Milvus' REST API.
const REST: [&str; 2] = ["/v1/", "/v2/vectordb/"];
/// Last path segments of requests that only read. They may be repeated.
const READS: [&str; 9] =
    ["get", "query", "search", "hybrid_search", "list", "describe", "has", "get_stats", "run_analyzer"];
/// Requests in progress that only a proxy can judge: those with an API key, which a plug-in of the proxy may know, and
/// a browser's question whether it may call. Their callers stay strangers.
pub(super) const UNVERIFIED_MAX: usize = 32;
/// A proxy's answer to a missing or wrong password.
const NOT_AUTHENTICATED: (i32, &str) = (1800, "user hasn't authenticated");

/// Returns whether this is a path of Milvus' REST API. With TLS, its clients choose HTTP/2 too.
pub(super) fn is_path(path: &str) -> bool {
    REST.iter().any(|prefix| path.starts_with(prefix))
}

/// Passes a request to a proxy. With a `guard`, it must be one that checks users.
pub(super) async fn serve(
    ingress: &Ingress,
    plane: &DataPlane,
    guard: Option<&Guard>,
    request: Request<Body>,
    record: Option<&Record>,
) -> Response<Body> {
    if !plane.proxies().answer(guard.is_some()) {
        let detail = match plane.proxies().answer(false) {
            true => "the proxies of Milvus check no users: set their common.security.authorizationEnabled".to_owned(),
            false => format!("Milvus' REST API {NO_PROXY}"),
        };
        return refused(&Rejection::Unavailable { detail });
    }
    let from = source(&request);
    let (source, deadline) = (from.map(|from| from.to_string()), Instant::now() + limits::CALL_TIME_DEFAULT);
    let mut call = Call { request: None, principal: String::new(), source: source.unwrap_or_default(), deadline };
    if let Some(guard) = guard {
        let Some(credential) = Credential::of_rest(request.headers()) else {
            if request.method() == Verb::OPTIONS || Credential::is_api_key(request.headers()) {
                return unverified(ingress, plane, request).await;
            }
            ingress.user_denials.record("", from, request.uri().path(), NOT_AUTHENTICATED.1);
            return not_authenticated();
        };
        call.principal.clone_from(&credential.user);
        let _phase = trace::enter(Phase::Authentication);
        if let Err(status) = guard.log_in(credential, &call).await {
            ingress.user_denials.record_status(&call.principal, from, request.uri().path(), &status);
            return match status.code() {
                Code::Unauthenticated => not_authenticated(),
                _ => refused(&Rejection::Unavailable { detail: status.message().to_owned() }),
            };
        }
    }
    record.inspect(|record| record.set_user(&call.principal));
    Account::of(request.extensions()).move_to(Group::Clients);
    pass(plane, request, guard.is_some(), Some(&call)).await
}

async fn unverified(ingress: &Ingress, plane: &DataPlane, request: Request<Body>) -> Response<Body> {
    let Ok(place) = ingress.unverified.clone().try_acquire_owned() else {
        return refused(&Rejection::RateLimited { detail: "too many requests without a password".into() });
    };
    let (from, uri) = (source(&request), request.uri().clone());
    // Anybody could fill the audit log this way. A change leaves its line when the proxy calls its coordinator.
    let response = pass(plane, request, true, None).await;
    if response.status() == StatusCode::UNAUTHORIZED {
        ingress.user_denials.record("", from, uri.path(), NOT_AUTHENTICATED.1);
    }
    response.map(|body| held(body, place))
}

fn is_repeatable(request: &Request<Body>) -> bool {
    request.method() == Verb::GET || READS.contains(&request.uri().path().rsplit('/').next().unwrap_or_default())
}

/// A change is audited under the name in `call`.
async fn pass(plane: &DataPlane, request: Request<Body>, for_users: bool, call: Option<&Call>) -> Response<Body> {
    let repeatable = is_repeatable(&request);
    let (parts, body) = request.into_parts();
    let account = Account::of(&parts.extensions);
    let (kept, rest) = match in_time(begin(|read| read.len() > REPLAYED_BYTES_MAX, body, account)).await {
        Ok(read) => read,
        Err(BodyError::NoRoom) => {
            return refused(&no_room());
        }
        Err(BodyError::Refused(status)) => {
            return refused(&Rejection::Unavailable { detail: status.message().to_owned() });
        }
    };
    let (path, begun) = (parts.uri.path(), kept.bytes.clone());
    let audited = call.filter(|_| parts.method == Verb::POST && audit::is_rest_audited(path));
    let pending = audited.and_then(|call| audit::begin_rest(&call.principal, &call.source, path, &begun));
    let passing = ForwardedRequest { protocol: Protocol::Rest, parts: &parts, begun, rest, repeatable, for_users };
    audit::observed(pending, plane.pass(passing).await.unwrap_or_else(|rejection| refused(&rejection)))
}

fn not_authenticated() -> Response<Body> {
    let mut response = error(StatusCode::UNAUTHORIZED, NOT_AUTHENTICATED.0, NOT_AUTHENTICATED.1);
    // As at a proxy, a web page may read this answer.
    response.headers_mut().insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, header::HeaderValue::from_static("*"));
    response
}

pub(super) fn refused(rejection: &Rejection) -> Response<Body> {
    let status = rejection.to_status();
    error(StatusCode::SERVICE_UNAVAILABLE, status.code, &status.reason)
}

/// Returns an error in the form of Milvus' REST API.
fn error(status: StatusCode, code: i32, message: &str) -> Response<Body> {
    let text = serde_json::json!({ "code": code, "message": message }).to_string();
    let mut response = Response::new(Body::new(http_body_util::Full::new(bytes::Bytes::from(text))));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, header::HeaderValue::from_static("application/json"));
    response
}
