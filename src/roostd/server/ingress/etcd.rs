//! The ingress path for etcd API calls. These services run on the receiving node and send their proposals to the leader
//! themselves, with request ids and retries. The ingress therefore never retries. It only checks the token, attaches
//! the call metadata, and limits concurrency, size and duration.

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::{HeaderMap, HeaderValue, Request, Response};
use http_body_util::Full;
use roost_cluster::call;
use roost_cluster::rpc::body::with_guard;
use roost_cluster::rpc::{AuthProof, HttpService, call_local, remote_addr};
use roost_milvus::inspect::readiness::NodeHealth;
use tonic::body::Body;
use tonic::{Code, Status};

use super::active_call::{ListenerKind, new_call};
use super::anonymous::{self, LOGIN_PATHS};
use super::audit::{CallRequest, audit_response};
use super::metered::MeteredBody;
use super::methods::{EtcdCallKind, MethodInfo};
use super::redirect::{QUORUM_TIMEOUT, can_etcd_call_fail_over};
use super::reply_status::grpc_code;
use super::state::Ingress;
use super::until_shutdown::UntilShutdown;
use crate::budget::body::{BodyError, read_body_up_to};
use crate::budget::{CallerGroup, MemoryAccount, MemoryCharge};
use crate::etcd::access::{self, EtcdGuard};
use crate::etcd::error::{
    EtcdError, NO_CONNECTION, NO_LEADER, PASSWORD_REMOVED, PERMISSION_DENIED, SECRET_REQUIRED, STOPPED, TIMEOUT,
    TOO_MANY_REQUESTS,
};
use crate::limits;
use crate::server::admission::LoginGuard;

/// Timeout of a blocking call, such as Lock, that has no deadline. etcd waits forever; a year is equivalent in practice
/// and does not overflow an `Instant`.
const BLOCKING_TIMEOUT_MAX: Duration = Duration::from_secs(365 * 86_400);

/// Metadata with which a client asks for [`NO_LEADER`] when the node has lost its quorum. Without it a call waits for
/// the next leader, and a watch stays open.
const REQUIRE_LEADER: &str = "hasleader";

/// Extra time in which a service can report that its deadline has passed.
const REPLY_GRACE: Duration = Duration::from_millis(20);

/// All that Milvus' password opens outside the trusted networks: what Milvus' operator calls to check an etcd.
const HEALTH_CHECKS: [&str; 3] =
    ["/etcdserverpb.Maintenance/Alarm", "/etcdserverpb.Maintenance/Status", "/etcdserverpb.Cluster/MemberList"];
const UNTRUSTED_ADDRESS: &str = "milvus.password works only from an address in cluster.trusted_networks";
const RANGE: &str = "/etcdserverpb.KV/Range";

/// Serves a call on the client listener. The token is checked before the body is read or charged.
pub(super) async fn serve_guarded(
    ingress: &Ingress,
    guard: &EtcdGuard,
    inner: impl HttpService,
    mut request: Request<Body>,
    (method, kind): (MethodInfo, EtcdCallKind),
) -> Result<Response<Body>, Status> {
    if LOGIN_PATHS.contains(&request.uri().path()) {
        return Ok(anonymous::login(ingress, inner, request).await);
    }
    let login = admit(ingress, guard, &mut request, method)?;
    let is_long = matches!(kind, EtcdCallKind::Stream | EtcdCallKind::Transfer | EtcdCallKind::Blocking);
    let revoked = is_long.then(|| guard.until_revoked(request.headers())).flatten();
    let request = ingress.limit_footprint(ingress.decompress(ListenerKind::Client, request, method)?, method);
    let reply = pin!(serve_admitted(ingress, inner, request, method, kind));
    let Some(mut revoked) = revoked.map(Box::pin) else { return reply.await };
    let response = tokio::select! {
        response = reply => response?,
        () = &mut revoked => return Err(PASSWORD_REMOVED.status()),
    };
    if kind == EtcdCallKind::Blocking {
        return Ok(response);
    }
    Ok(response.map(|body| UntilShutdown::reply_until(revoked, with_guard(body, login), || PASSWORD_REMOVED.status())))
}

async fn serve_admitted(
    ingress: &Ingress,
    inner: impl HttpService,
    request: Request<Body>,
    method: MethodInfo,
    kind: EtcdCallKind,
) -> Result<Response<Body>, Status> {
    if !method.audited {
        return Ok(serve(ingress, inner, request, method, kind).await);
    }
    let call = new_call(&request, method);
    let (parts, body) = request.into_parts();
    let reading = read_body_up_to(limits::ETCD_MESSAGE_BYTES_MAX, body, MemoryAccount::for_request(&parts.extensions));
    let buffered = match tokio::time::timeout_at(call.deadline.into(), reading).await.map_err(|_| TIMEOUT.status())? {
        Ok(buffered) => buffered,
        Err(BodyError::OverBudget) => return Err(TOO_MANY_REQUESTS.status()),
        Err(BodyError::Rejected(status)) => return Err(status),
    };
    let pending = ingress.audit.begin(CallRequest { method, call: &call, parts: &parts, body: &buffered.bytes }, None);
    let request = Request::from_parts(parts, Body::new(Full::new(buffered.bytes.clone())));
    Ok(audit_response(pending, serve(ingress, inner, request, method, kind).await))
}

fn admit(
    ingress: &Ingress,
    guard: &EtcdGuard,
    request: &mut Request<Body>,
    method: MethodInfo,
) -> Result<Option<LoginGuard>, Status> {
    let source = remote_addr(request);
    let deny = |error: EtcdError| {
        let status = error.status();
        ingress.etcd_denials.record_status("", source, request.uri().path(), &status);
        status
    };
    let proof = guard.admit(request.headers()).map_err(deny)?;
    let mut login = None;
    if proof == AuthProof::Milvus {
        if !method.allow_milvus {
            return Err(deny(SECRET_REQUIRED));
        }
        login = record_login(ingress, request);
        // Every Milvus process logs this password, so it must be worth little to whoever reads those logs.
        if login.is_none() && !HEALTH_CHECKS.contains(&request.uri().path()) {
            ingress.etcd_denials.record("", source, request.uri().path(), UNTRUSTED_ADDRESS);
            return Err(PERMISSION_DENIED.status());
        }
    }
    MemoryAccount::for_request(request.extensions()).move_to(CallerGroup::Milvus);
    request.extensions_mut().insert(proof);
    Ok(login)
}

/// Returns `None` if the caller's address is not trusted.
fn record_login(ingress: &Ingress, request: &Request<Body>) -> Option<LoginGuard> {
    let token = access::token(request.headers())?.to_str().ok()?;
    ingress.clients.logins.as_ref()?.record(remote_addr(request)?.ip().to_canonical(), token)
}

/// Returns the node's health if the caller wants to fail on quorum loss.
pub(super) fn health_if_leader_required<'a>(ingress: &'a Ingress, headers: &HeaderMap) -> Option<&'a NodeHealth> {
    ingress.health().filter(|_| headers.get(REQUIRE_LEADER).is_some_and(|value| value == "true"))
}

/// Serves the call. While this node is isolated (cannot confirm reads), makes the Go etcd client fail over instead.
pub(super) async fn serve(
    ingress: &Ingress,
    inner: impl HttpService,
    request: Request<Body>,
    method: MethodInfo,
    kind: EtcdCallKind,
) -> Response<Body> {
    let can_fail_over =
        can_etcd_call_fail_over(&request) && health_if_leader_required(ingress, request.headers()).is_none();
    let is_read = request.uri().path() == RANGE;
    // A serializable read needs no quorum, and only the service sees whether this is one.
    let is_isolated_read = can_fail_over && is_read && ingress.is_isolated();
    if can_fail_over && !is_isolated_read && ingress.stays_isolated().await {
        return NO_CONNECTION.status().into_http();
    }
    // Pin the future, or each wrapper below would embed a copy of it.
    let reply = pin!(serve_local(ingress, inner, request, method, kind, is_isolated_read.then_some(QUORUM_TIMEOUT)));
    if !can_fail_over || is_isolated_read {
        return reply.await;
    }
    if !is_read && kind != EtcdCallKind::Stream {
        // Fail fast: Woodpecker (Milvus' WAL) cannot append while its etcd write hangs, and Milvus retries appends.
        return ingress.unless_leaderless(reply).await.unwrap_or_else(|| TIMEOUT.status().into_http());
    }
    match ingress.unless_isolated(reply).await {
        Some(response) if kind == EtcdCallKind::Stream => {
            response.map(|body| UntilShutdown::reply_until(ingress.until_isolated(), body, || NO_CONNECTION.status()))
        }
        Some(response) => response,
        None => TIMEOUT.status().into_http(),
    }
}

/// `quorum_timeout` shortens the time for which the service waits for a leader.
async fn serve_local(
    ingress: &Ingress,
    inner: impl HttpService,
    mut request: Request<Body>,
    method: MethodInfo,
    kind: EtcdCallKind,
    quorum_timeout: Option<Duration>,
) -> Response<Body> {
    let health = health_if_leader_required(ingress, request.headers());
    if health.is_some_and(|health| health.is_quorum_lost()) {
        return NO_LEADER.status().into_http();
    }
    let mut call = new_call(&request, method);
    if kind == EtcdCallKind::Blocking {
        let timeout = call::requested_timeout(request.headers()).unwrap_or(BLOCKING_TIMEOUT_MAX);
        call.deadline = Instant::now() + timeout.min(BLOCKING_TIMEOUT_MAX);
    }
    let deadline = call.deadline;
    call.deadline = quorum_timeout.map_or(deadline, |wait| deadline.min(Instant::now() + wait));
    request.extensions_mut().insert(call);
    let charge = Arc::new(MemoryCharge::new(MemoryAccount::for_request(request.extensions()), 0));
    let overloaded = || TOO_MANY_REQUESTS.status();
    if matches!(kind, EtcdCallKind::Stream | EtcdCallKind::Transfer) {
        let Ok(permit) = ingress.etcd_streams.clone().try_acquire_owned() else {
            return overloaded().into_http();
        };
        let request = request.map(|body| MeteredBody::stream(body, &charge, overloaded));
        let response = call_local(inner, request).await.map(|body| with_guard(body, permit));
        let response = match health {
            Some(health) => response.map(|body| {
                UntilShutdown::reply_until(Box::pin(health.until_quorum_lost()), body, || NO_LEADER.status())
            }),
            None => response,
        };
        return match kind {
            EtcdCallKind::Stream => response.map(|body| UntilShutdown::reply(&ingress.stop, body, || STOPPED.status())),
            _ => response,
        };
    }
    let request = request.map(|body| MeteredBody::unary(body, &charge, overloaded));
    let Ok(_permit) = ingress.etcd_calls.try_acquire() else {
        return overloaded().into_http();
    };
    // Services enforce the deadline themselves, with a more specific error. This timeout covers a request body that
    // never arrives.
    let cutoff = tokio::time::Instant::from_std(deadline) + REPLY_GRACE;
    let Ok(mut response) = tokio::time::timeout_at(cutoff, call_local(inner, request)).await else {
        return TIMEOUT.status().into_http();
    };
    replace_out_of_range(response.headers_mut());
    response
}

/// Replaces tonic's OUT_OF_RANGE for an oversized message, because the etcd API uses that code for revisions.
fn replace_out_of_range(headers: &mut HeaderMap) {
    let is_etcd_error = |text: &HeaderValue| text.as_bytes().starts_with(b"etcdserver:");
    if grpc_code(headers) == Code::OutOfRange as i32 && !headers.get("grpc-message").is_some_and(is_etcd_error) {
        headers.insert("grpc-status", HeaderValue::from(Code::ResourceExhausted as i32));
    }
}
