//! Calls that only Milvus' proxies serve. The callers are checked here like all others, and the request then goes to a
//! proxy without being decoded.

use http::{Request, Response};
use roost_core::error::Rejection;
use roost_core::limits;
use roost_core::trace::{self, Phase};
use tonic::body::Body;

use super::audit::{Audit, Audited};
use super::checked::Authenticated;
use super::dispatch::Stamped;
use super::methods::Method;
use super::unary::refuse_unread;
use crate::budget::Account;
use crate::budget::body::{BodyError, BufferedBody, begin, keep_up_to};
use crate::gateway::dataplane::{DataPlane, ForwardedRequest, Protocol, announced_length};

/// Maximum size of a request about rows that is read whole, because its user's privileges depend on it. This is four
/// times the default limit of Milvus' proxies (proxy.grpc.serverMaxRecvSize).
pub(super) const ROWS_BYTES_MAX: usize = 256 << 20;
/// Bytes of a request that are buffered, so that another proxy can receive it. Searches are far smaller, and larger
/// requests are passed on as they arrive.
pub(super) const REPLAYED_BYTES_MAX: usize = 1 << 20;

/// Serves a call of MilvusService.
pub(super) async fn serve(
    plane: &DataPlane,
    request: Request<Body>,
    method: Method,
    stamped: &Stamped,
    checks: &Authenticated<'_>,
    audit: &Audit,
) -> Response<Body> {
    let (parts, body) = request.into_parts();
    let account = Account::of(&parts.extensions);
    // A user's privileges depend on the whole request. Without users, a large request is passed on as it arrives.
    let reading = async {
        match checks.is_user() {
            true => keep_up_to(ROWS_BYTES_MAX, body, account).await.map(|kept| (kept, None)),
            false => begin(is_large, body, account).await,
        }
    };
    let (kept, rest) = match in_time(reading).await {
        Ok(read) => read,
        Err(unread) => return refuse_unread(&method, unread),
    };
    let request = Audited { method, call: &stamped.call, parts: &parts, body: &kept.bytes };
    if let Err(refusal) = checks.may_pass(request, audit).await {
        return refusal;
    }
    let (begun, repeatable) = (kept.bytes.clone(), method.repeatable);
    let passing =
        ForwardedRequest { protocol: Protocol::Grpc, parts: &parts, begun, rest, repeatable, for_users: false };
    plane.pass(passing).await.unwrap_or_else(|rejection| match rejection {
        // SDKs repeat a call after this status, as at a proxy that is down, but not after Milvus' code.
        Rejection::Unavailable { detail } => tonic::Status::unavailable(detail).into_http(),
        rejection => method.refuse(&rejection),
    })
}

/// Whether a call that begins with these bytes is too large to be buffered.
fn is_large(begun: &[u8]) -> bool {
    begun.len().max(announced_length(begun).unwrap_or(0) as usize) > REPLAYED_BYTES_MAX
}

pub(super) async fn in_time(
    reading: impl Future<Output = Result<(BufferedBody, Option<Body>), BodyError>>,
) -> Result<(BufferedBody, Option<Body>), BodyError> {
    let _phase = trace::enter(Phase::Request);
    match tokio::time::timeout(limits::CALL_TIME_MAX, reading).await {
        Ok(read) => read,
        Err(_) => Err(BodyError::Refused(tonic::Status::deadline_exceeded("the request did not come in time"))),
    }
}
