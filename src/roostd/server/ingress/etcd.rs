//! Calls of etcd clients. Their services run on the called node and reach the leader through the relay, which handles
//! request ids and retries. So the ingress repeats no call here. It only checks the token, stamps and counts each
//! call, and limits the number, bytes and time of calls.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::{HeaderMap, HeaderValue, Request, Response};
use http_body_util::Full;
use roost_core::admin::readiness::Health;
use roost_core::cluster::call;
use roost_core::rpc::body::held;
use roost_core::rpc::{HttpService, Proof, local, source};
use tonic::body::Body;
use tonic::{Code, Status};

use super::anonymous::{self, LOGINS};
use super::audit::{Audited, observed};
use super::dispatch::{Ingress, Side, grpc_code};
use super::metered::Metered;
use super::methods::{EtcdCall, Method};
use super::redirect::{QUORUM_WAIT, is_movable_etcd_call};
use super::until_shutdown::UntilShutdown;
use crate::budget::body::{BodyError, keep_up_to};
use crate::budget::{Account, Charge, Group};
use crate::etcd::access::{Admission, Guard};
use crate::etcd::error::{NO_CONNECTION, NO_LEADER, NOT_FOR_MILVUS, Refusal, STOPPED, TIMEOUT, TOO_MANY_REQUESTS};
use crate::limits;
use crate::server::admission::OpenCall;

/// Time for a call that waits for other clients and has no deadline. etcd waits forever. A year is as good, and can be
/// added to an instant without overflow.
const ETCD_WAIT_MAX: Duration = Duration::from_secs(365 * 86_400);

/// Metadata with which a client asks for [`NO_LEADER`] when the node has lost its quorum. Without it a call waits for
/// the next leader, and a watch stays open.
const REQUIRE_LEADER: &str = "hasleader";

/// Extra time in which a service can report that its deadline has passed.
const ANSWER_GRACE: Duration = Duration::from_millis(20);

const API: &str = "the etcd API";
const RANGE: &str = "/etcdserverpb.KV/Range";

/// Serves a call at the client listener. Nothing of it is read or counted before its token is checked.
pub(super) async fn guarded(
    ingress: &Ingress,
    guard: &Guard,
    inner: impl HttpService,
    mut request: Request<Body>,
    (method, kind): (Method, EtcdCall),
) -> Result<Response<Body>, Status> {
    if LOGINS.contains(&request.uri().path()) {
        return Ok(anonymous::login(ingress, inner, request).await);
    }
    let login = admit(ingress, guard, &mut request, method)?;
    let request = ingress.bounded(ingress.inflated(Side::Client, request, method)?, method);
    if !method.audited {
        let response = serve(ingress, inner, request, method, kind).await;
        return Ok(match login.filter(|_| kind == EtcdCall::Stream) {
            Some(login) => response.map(|body| held(body, login)),
            None => response,
        });
    }
    let call = ingress.stamp(&request, method);
    let (parts, body) = request.into_parts();
    let reading = keep_up_to(limits::ETCD_MESSAGE_BYTES_MAX, body, Account::of(&parts.extensions));
    let kept = match tokio::time::timeout_at(call.deadline.into(), reading).await.map_err(|_| TIMEOUT.status())? {
        Ok(kept) => kept,
        Err(BodyError::NoRoom) => return Err(TOO_MANY_REQUESTS.status()),
        Err(BodyError::Refused(status)) => return Err(status),
    };
    let pending = ingress.audit.begin(Audited { method, call: &call, parts: &parts, body: &kept.bytes }, None);
    let request = Request::from_parts(parts, Body::new(Full::new(kept.bytes.clone())));
    Ok(observed(pending, serve(ingress, inner, request, method, kind).await))
}

fn admit(
    ingress: &Ingress,
    guard: &Guard,
    request: &mut Request<Body>,
    method: Method,
) -> Result<Option<OpenCall>, Status> {
    let source = source(request);
    let refuse = |refusal: Refusal| {
        let status = refusal.status();
        ingress.etcd_denials.record_status("", source, request.uri().path(), &status);
        status
    };
    let admission = guard.admit(request.headers()).map_err(refuse)?;
    Account::of(request.extensions()).move_to(Group::Milvus);
    match admission {
        Admission::Token(Proof::Milvus) if !method.for_milvus => return Err(refuse(NOT_FOR_MILVUS)),
        Admission::Token(proof) => _ = request.extensions_mut().insert(proof),
        Admission::Open => {}
        Admission::Tolerated(strictness) => {
            let caller = source.map(|source| source.ip().to_canonical());
            if let Some(caller) = caller.filter(|caller| strictness.is_warning_due(*caller, API)) {
                strictness.warn(caller, API);
            }
            return Ok(None);
        }
    }
    Ok(record_login(ingress, source))
}

pub(super) fn record_login(ingress: &Ingress, source: Option<SocketAddr>) -> Option<OpenCall> {
    ingress.clients.logins.as_ref()?.record(source?.ip().to_canonical())
}

/// Returns who knows about the quorum, if the caller wants to be told of its loss.
pub(super) fn leader_required<'a>(ingress: &'a Ingress, headers: &HeaderMap) -> Option<&'a Health> {
    ingress.health().filter(|_| headers.get(REQUIRE_LEADER).is_some_and(|asked| asked == "true"))
}

/// Serves the call, or sends etcd's client for Go to its next endpoint while this node is cut off.
pub(super) async fn serve(
    ingress: &Ingress,
    inner: impl HttpService,
    request: Request<Body>,
    method: Method,
    kind: EtcdCall,
) -> Response<Body> {
    let is_movable = is_movable_etcd_call(&request) && leader_required(ingress, request.headers()).is_none();
    let is_read = request.uri().path() == RANGE;
    // A serializable read needs no quorum, and only the service sees whether this is one.
    let is_doubtful_read = is_movable && is_read && ingress.is_cut_off();
    if is_movable && !is_doubtful_read && ingress.stays_cut_off().await {
        return NO_CONNECTION.status().into_http();
    }
    // Pinned, or each of the futures below would need room for a copy of it.
    let answer = pin!(serve_here(ingress, inner, request, method, kind, is_doubtful_read.then_some(QUORUM_WAIT)));
    if !is_movable || is_doubtful_read {
        return answer.await;
    }
    if !is_read && kind != EtcdCall::Stream {
        // Woodpecker appends nothing while its write waits. After an error, Milvus repeats the append.
        return ingress.unless_leaderless(answer).await.unwrap_or_else(|| TIMEOUT.status().into_http());
    }
    match ingress.unless_cut_off(answer).await {
        Some(response) if kind == EtcdCall::Stream => {
            response.map(|body| UntilShutdown::reply_until(ingress.until_cut_off(), body, || NO_CONNECTION.status()))
        }
        Some(response) => response,
        None => TIMEOUT.status().into_http(),
    }
}

/// `quorum_wait` shortens the time for which the service waits for a leader.
async fn serve_here(
    ingress: &Ingress,
    inner: impl HttpService,
    mut request: Request<Body>,
    method: Method,
    kind: EtcdCall,
    quorum_wait: Option<Duration>,
) -> Response<Body> {
    let health = leader_required(ingress, request.headers());
    if health.is_some_and(|health| health.without_quorum()) {
        return NO_LEADER.status().into_http();
    }
    let mut stamp = ingress.stamp(&request, method);
    if kind == EtcdCall::Waits {
        let asked = call::time_asked(request.headers()).unwrap_or(ETCD_WAIT_MAX);
        stamp.deadline = Instant::now() + asked.min(ETCD_WAIT_MAX);
    }
    let deadline = stamp.deadline;
    stamp.deadline = quorum_wait.map_or(deadline, |wait| deadline.min(Instant::now() + wait));
    request.extensions_mut().insert(stamp);
    let charge = Arc::new(Charge::new(Account::of(request.extensions()), 0));
    let crowded = || TOO_MANY_REQUESTS.status();
    if matches!(kind, EtcdCall::Stream | EtcdCall::Transfer) {
        let Ok(permit) = ingress.etcd_streams.clone().try_acquire_owned() else {
            return crowded().into_http();
        };
        let request = request.map(|body| Metered::stream(body, &charge, crowded));
        let response = local(inner, request).await.map(|body| held(body, permit));
        let response = match health {
            Some(health) => response
                .map(|body| UntilShutdown::reply_until(Box::pin(health.quorum_lost()), body, || NO_LEADER.status())),
            None => response,
        };
        return match kind {
            EtcdCall::Stream => response.map(|body| UntilShutdown::reply(&ingress.stop, body, || STOPPED.status())),
            _ => response,
        };
    }
    let request = request.map(|body| Metered::call(body, &charge, crowded));
    let Ok(_permit) = ingress.etcd_calls.try_acquire() else {
        return crowded().into_http();
    };
    // Services apply the deadline themselves and return the reason for a missing answer. They do not limit the wait for
    // a body that never arrives.
    let cut = tokio::time::Instant::from_std(deadline) + ANSWER_GRACE;
    let Ok(mut response) = tokio::time::timeout_at(cut, local(inner, request)).await else {
        return TIMEOUT.status().into_http();
    };
    replace_out_of_range(response.headers_mut());
    response
}

/// Replaces the code of a message above the limit. tonic uses OUT_OF_RANGE, which in etcd's API concerns revisions.
fn replace_out_of_range(headers: &mut HeaderMap) {
    let by_etcd = |text: &HeaderValue| text.as_bytes().starts_with(b"etcdserver:");
    if grpc_code(headers) == Code::OutOfRange as i32 && !headers.get("grpc-message").is_some_and(by_etcd) {
        headers.insert("grpc-status", HeaderValue::from(Code::ResourceExhausted as i32));
    }
}
