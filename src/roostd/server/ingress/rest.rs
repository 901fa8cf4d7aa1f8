//! Milvus' REST API, which only proxies serve. Roost verifies the password before it reads the body, and
//! `rest_checks` the privileges. The proxy then checks both again.

use std::time::Instant;

use http::{Method, Request, Response, StatusCode, header};
use roost_cluster::call::Call;
use roost_cluster::rpc::body::with_guard;
use roost_cluster::rpc::remote_addr;
use roost_milvus::access::guard::Caller;
use roost_milvus::access::rest_routes::RestRoute;
use roost_milvus::access::{AccessGuard, Credential};
use roost_platform::trace::{self, CallPhase};
use roost_state_machine::error::Rejection;
use roost_state_machine::limits;
use tonic::body::Body;
use tonic::{Code, Status};

use super::audit;
use super::proxied::{REPLAY_BYTES_MAX, REQUEST_BYTES_MAX, read_with_timeout};
use super::reply_status::empty_response;
use super::rest_checks::{self, RestCheck};
use super::state::Ingress;
use super::uncounted_searches::is_rest_search;
use crate::budget::body::{BodyError, over_budget, read_body_up_to, read_prefix};
use crate::budget::{CallerGroup, MemoryAccount};
use crate::gateway::dataplane::{DataPlane, ForwardedRequest, NO_PROXY, ProxyProtocol};
use crate::monitor::calls::CallRecord;

/// Path prefixes of Milvus' REST API.
const PATH_PREFIXES: [&str; 2] = ["/v1/", "/v2/vectordb/"];
/// Last path segments of read-only requests, which are safe to retry.
const READ_ACTIONS: [&str; 9] =
    ["get", "query", "search", "hybrid_search", "list", "describe", "has", "get_stats", "run_analyzer"];
/// The code and message that a Milvus proxy returns for a missing or wrong password.
const NOT_AUTHENTICATED: (i32, &str) = (1800, "user hasn't authenticated");
const API_KEY_REFUSED: &str = "only a proxy knows the user of an API key, so at Roost's port it works only for rows; \
    use a password for other calls";
/// The codes that a Milvus proxy returns for a body that it cannot read, and for a missing privilege.
const INCORRECT_FORMAT: i32 = 1801;
const PERMISSION_DENIED: i32 = 65535;
/// The code that it returns for a request that its limiter rejects.
const RATE_LIMITED: i32 = 1807;

/// Only the path identifies a REST request, because REST clients also use HTTP/2 over TLS.
pub(super) fn is_rest_path(path: &str) -> bool {
    PATH_PREFIXES.iter().any(|prefix| path.starts_with(prefix))
}

/// Forwards a request to a proxy. If `guard` is set, the proxy must have authorization enabled.
pub(super) async fn serve(
    ingress: &Ingress,
    plane: &DataPlane,
    guard: Option<&AccessGuard>,
    request: Request<Body>,
    record: Option<&CallRecord>,
) -> Response<Body> {
    if !plane.proxies().is_available(guard.is_some()) {
        let detail = if plane.proxies().is_available(false) {
            "the proxies of Milvus check no users: set their common.security.authorizationEnabled".to_owned()
        } else {
            format!("Milvus' REST API {NO_PROXY}")
        };
        return reject(&Rejection::Unavailable { detail });
    }
    if ingress.is_bypass().await {
        let error = ingress.refuse_bypass(&request);
        return error_response(StatusCode::UNAUTHORIZED, NOT_AUTHENTICATED.0, error.message());
    }
    let addr = remote_addr(&request);
    let source = addr.map(|addr| addr.to_string());
    let deadline = Instant::now() + limits::CALL_TIMEOUT_DEFAULT;
    let mut call = Call { request: None, principal: String::new(), source: source.unwrap_or_default(), deadline };
    let mut caller = None;
    if let Some(guard) = guard {
        let Some(credential) = Credential::from_rest_headers(request.headers()) else {
            if request.method() == Method::OPTIONS || Credential::is_api_key(request.headers()) {
                return serve_unverified(ingress, plane, request).await;
            }
            ingress.user_denials.record("", addr, request.uri().path(), NOT_AUTHENTICATED.1);
            return not_authenticated();
        };
        call.principal.clone_from(&credential.user);
        let _phase = trace::enter(CallPhase::Authentication);
        match guard.log_in(credential, &call).await {
            Ok(known) => caller = Some(known),
            Err(status) => return deny(ingress, &call, request.uri().path(), &status),
        }
    }
    record.inspect(|record| record.set_user(&call.principal));
    MemoryAccount::for_request(request.extensions()).move_to(CallerGroup::Clients);
    let request = match guard.zip(caller.as_ref()) {
        Some((guard, caller)) => authorize(ingress, guard, caller, &call, request).await,
        None => Ok(request),
    };
    match request {
        Ok(request) => forward(ingress, plane, request, guard.is_some(), Some((&call, record))).await,
        Err(response) => response,
    }
}

/// Returns the request for the proxy, if its route has a rule and that allows it.
async fn authorize(
    ingress: &Ingress,
    guard: &AccessGuard,
    caller: &Caller,
    call: &Call,
    request: Request<Body>,
) -> Result<Request<Body>, Response<Body>> {
    let route = RestRoute::find(request.uri().path()).ok_or_else(|| empty_response(StatusCode::NOT_FOUND))?;
    let (mut parts, body) = request.into_parts();
    let limit = if route.is_for_rows() { REQUEST_BYTES_MAX } else { limits::MESSAGE_BYTES_MAX };
    let reading = read_body_up_to(limit, body, MemoryAccount::for_request(&parts.extensions));
    let (buffered, _) = read_with_timeout(async { Ok((reading.await?, None)) }).await.map_err(reject_body)?;
    let _phase = trace::enter(CallPhase::Authorization);
    // The upload may have taken any time.
    let call = &Call { deadline: Instant::now() + limits::CALL_TIMEOUT_DEFAULT, ..call.clone() };
    let check = RestCheck { guard, rules: &ingress.rules, caller, call };
    let body = check.authorize(route, &mut parts, buffered.bytes.clone()).await;
    let body = body.map_err(|status| deny(ingress, call, parts.uri.path(), &status))?;
    if guard.needs_stand_in(caller) {
        Credential::name_stand_in_for_rest(&mut parts.headers);
    }
    Ok(Request::from_parts(parts, Body::new(http_body_util::Full::new(body))))
}

/// Records a failed check, and answers as a proxy would.
fn deny(ingress: &Ingress, call: &Call, path: &str, status: &Status) -> Response<Body> {
    let detail = status.message().to_owned();
    let response = match status.code() {
        Code::InvalidArgument => return error_response(StatusCode::OK, INCORRECT_FORMAT, &detail),
        Code::Unauthenticated => not_authenticated(),
        Code::PermissionDenied => error_response(StatusCode::FORBIDDEN, PERMISSION_DENIED, &detail),
        _ => reject(&Rejection::Unavailable { detail }),
    };
    ingress.user_denials.record_status(&call.principal, call.source.parse().ok(), path, status);
    response
}

fn reject_body(error: BodyError) -> Response<Body> {
    match error {
        BodyError::OverBudget => reject(&over_budget()),
        BodyError::Rejected(status) => reject(&Rejection::Unavailable { detail: status.message().to_owned() }),
    }
}

async fn serve_unverified(ingress: &Ingress, plane: &DataPlane, request: Request<Body>) -> Response<Body> {
    let addr = remote_addr(&request);
    let uri = request.uri().clone();
    if request.method() != Method::OPTIONS && !RestRoute::find(uri.path()).is_some_and(RestRoute::is_for_rows) {
        ingress.user_denials.record("", addr, uri.path(), API_KEY_REFUSED);
        return error_response(StatusCode::UNAUTHORIZED, NOT_AUTHENTICATED.0, API_KEY_REFUSED);
    }
    let Ok(permit) = ingress.unverified_rest.clone().try_acquire_owned() else {
        return reject(&Rejection::RateLimited { detail: "too many requests without a password".into() });
    };
    // Skip auditing, or anybody could flood the audit log. A write is audited when the proxy calls the coordinator.
    let response = forward(ingress, plane, request, true, None).await;
    if response.status() == StatusCode::UNAUTHORIZED {
        ingress.user_denials.record("", addr, uri.path(), NOT_AUTHENTICATED.1);
    }
    response.map(|body| with_guard(body, permit))
}

fn is_idempotent(request: &Request<Body>) -> bool {
    request.method() == Method::GET
        || READ_ACTIONS.contains(&request.uri().path().rsplit('/').next().unwrap_or_default())
}

/// A request with a verified caller counts for its database, and is audited if it is a write.
async fn forward(
    ingress: &Ingress,
    plane: &DataPlane,
    request: Request<Body>,
    require_auth: bool,
    verified: Option<(&Call, Option<&CallRecord>)>,
) -> Response<Body> {
    let (call, record) = verified.unzip();
    let idempotent = is_idempotent(&request);
    let (parts, body) = request.into_parts();
    let account = MemoryAccount::for_request(&parts.extensions);
    let limit = if record.is_some() && is_rest_search(parts.uri.path()) { REQUEST_BYTES_MAX } else { REPLAY_BYTES_MAX };
    let (buffered, tail) = match read_with_timeout(read_prefix(|read| read.len() > limit, body, account)).await {
        Ok(read) => read,
        Err(error) => return reject_body(error),
    };
    let path = parts.uri.path();
    let prefix = buffered.bytes.clone();
    if let Some(record) = record.flatten()
        && let Some(database) = rest_checks::database(&parts, tail.is_none().then(|| prefix.clone())).await
    {
        let declared = parts.headers.get(header::CONTENT_LENGTH).and_then(|value| value.to_str().ok()?.parse().ok());
        ingress.record_database(record, &database, declared.unwrap_or(prefix.len() as u64));
        if let Err(rejection) = ingress.admit_rest_search(path, &database, prefix.clone()).await {
            let is_invalid = matches!(rejection, Rejection::ParameterInvalid { .. });
            let code = if is_invalid { INCORRECT_FORMAT } else { RATE_LIMITED };
            return error_response(StatusCode::OK, code, &rejection.reason());
        }
    }
    let audited = call.filter(|_| parts.method == Method::POST && audit::is_rest_audited(path));
    let pending = audited.and_then(|call| audit::begin_rest(&call.principal, &call.source, path, &prefix));
    let forwarded =
        ForwardedRequest { protocol: ProxyProtocol::Rest, parts: &parts, prefix, tail, idempotent, require_auth };
    audit::audit_response(pending, plane.forward(forwarded).await.unwrap_or_else(|rejection| reject(&rejection)))
}

fn not_authenticated() -> Response<Body> {
    let mut response = error_response(StatusCode::UNAUTHORIZED, NOT_AUTHENTICATED.0, NOT_AUTHENTICATED.1);
    // Allow cross-origin reads of this response, as a Milvus proxy does.
    response.headers_mut().insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, header::HeaderValue::from_static("*"));
    response
}

pub(super) fn reject(rejection: &Rejection) -> Response<Body> {
    let status = rejection.to_status();
    error_response(StatusCode::SERVICE_UNAVAILABLE, status.code, &status.reason)
}

/// Returns an error in the form of Milvus' REST API.
fn error_response(status: StatusCode, code: i32, message: &str) -> Response<Body> {
    let text = serde_json::json!({ "code": code, "message": message }).to_string();
    let mut response = Response::new(Body::new(http_body_util::Full::new(bytes::Bytes::from(text))));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, header::HeaderValue::from_static("application/json"));
    response
}
