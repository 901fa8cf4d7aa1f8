//! Calls of etcd clients. Their services run on the called node and reach the leader through the relay, which handles
//! request ids and retries. So the ingress buffers no body and repeats no call here. It only stamps and counts each
//! call, and limits the number, bytes and time of calls.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use http::{HeaderMap, HeaderValue, Request, Response};
use roost_core::cluster::call;
use roost_core::rpc::body::{HeldRoom, held};
use roost_core::rpc::local;
use tonic::Code;
use tonic::body::Body;
use tower::Service;

use super::dispatch::{Ingress, grpc_code};
use super::metered::{Metered, Share};
use super::methods::{EtcdCall, Method};
use super::until_shutdown::UntilShutdown;
use crate::etcd::error::{NO_LEADER, STOPPED, TIMEOUT, TOO_MANY_REQUESTS};

/// Time for a call that waits for other clients and has no deadline. etcd waits forever. A year is as good, and can be
/// added to an instant without overflow.
/// instant without overflow.
const ETCD_WAIT_MAX: Duration = Duration::from_secs(365 * 86_400);

/// Metadata with which a client asks for [`NO_LEADER`] when the node has lost its quorum. Without it a call waits for
/// the next leader, and a watch stays open.
const REQUIRE_LEADER: &str = "hasleader";

/// Extra time in which a service can report that its deadline has passed.
const ANSWER_GRACE: Duration = Duration::from_millis(20);

pub(super) async fn serve<S>(
    ingress: &Ingress,
    inner: S,
    mut request: Request<Body>,
    method: Method,
    kind: EtcdCall,
) -> Response<Body>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
{
    let health =
        ingress.health().filter(|_| request.headers().get(REQUIRE_LEADER).is_some_and(|asked| asked == "true"));
    if health.is_some_and(|health| health.without_quorum()) {
        return NO_LEADER.status().into_http();
    }
    let mut stamp = ingress.stamp(&request, method).call;
    if kind == EtcdCall::Waits {
        let asked = call::time_asked(request.headers()).unwrap_or(ETCD_WAIT_MAX);
        stamp.deadline = Instant::now() + asked.min(ETCD_WAIT_MAX);
    }
    let deadline = stamp.deadline;
    request.extensions_mut().insert(stamp);
    let (share, crowded) = (Share::of(&ingress.etcd_bytes), || TOO_MANY_REQUESTS.status());
    if matches!(kind, EtcdCall::Stream | EtcdCall::Transfer) {
        let Ok(permit) = ingress.etcd_streams.clone().try_acquire_owned() else {
            return crowded().into_http();
        };
        let request = request.map(|body| Metered::stream(body, &share, crowded));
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
    let request = request.map(|body| Metered::call(body, &share, crowded));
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
    match response.extensions_mut().remove::<HeldRoom>() {
        Some(room) => response.map(|body| held(body, room)),
        None => response,
    }
}

/// Replaces the code of a message above the limit. tonic uses OUT_OF_RANGE, which in etcd's API concerns revisions.
fn replace_out_of_range(headers: &mut HeaderMap) {
    let by_etcd = |text: &HeaderValue| text.as_bytes().starts_with(b"etcdserver:");
    if grpc_code(headers) == Code::OutOfRange as i32 && !headers.get("grpc-message").is_some_and(by_etcd) {
        headers.insert("grpc-status", HeaderValue::from(Code::ResourceExhausted as i32));
    }
}
