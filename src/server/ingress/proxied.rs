//! Calls that only Milvus' proxies serve. The callers are checked here like all others, and the request then goes to a
//! proxy without being decoded.

use http::{Method as Verb, Request, Response, StatusCode, Version, header};
use roost_core::error::Rejection;
use roost_core::limits;
use roost_core::rpc::body::{BodyError, BufferedBody, begin, keep_up_to};
use tonic::body::Body;

use super::checked::{self, AuthorizedCall, Checks};
use super::dispatch::Stamped;
use super::methods::Method;
use super::unary::refuse_unread;
use crate::dataplane::{DataPlane, ForwardedRequest, NO_PROXY, Protocol};

/// Maximum size of a request about rows that is read whole, because its user's privileges depend on it. This is four
/// times the default limit of Milvus' proxies (proxy.grpc.serverMaxRecvSize).
pub(super) const ROWS_BYTES_MAX: usize = 256 << 20;
/// Bytes of a request that are buffered, so that another proxy can receive it. Searches are far smaller, and larger
/// requests are passed on as they arrive.
const REPLAYED_BYTES_MAX: usize = 1 << 20;

/// Path prefixes of Milvus' REST API.
const REST: [&str; 2] = ["/v1/", "/v2/vectordb/"];
/// Last path segments of requests that only read. They may be repeated.
const READS: [&str; 9] =
    ["get", "query", "search", "hybrid_search", "list", "describe", "has", "get_stats", "run_analyzer"];

/// Serves a call of MilvusService.
pub(super) async fn serve(
    plane: &DataPlane,
    request: Request<Body>,
    method: Method,
    stamped: &mut Stamped,
    checks: Option<Checks<'_>>,
) -> Response<Body> {
    let caller = match checked::caller(checks, request.uri().path(), request.headers(), &stamped.call).await {
        Ok(caller) => caller,
        Err(refusal) => return refusal,
    };
    if let Some(caller) = &caller {
        stamped.call.principal = caller.name.to_string();
    }
    let checks = checks.zip(caller);
    let (parts, body) = request.into_parts();
    let budget = plane.budget(method.repeatable);
    // A user's privileges depend on the whole request. Without users, a large request is passed on as it arrives.
    let reading = async {
        match checks {
            Some(_) => keep_up_to(ROWS_BYTES_MAX, body, budget).await.map(|kept| (kept, None)),
            None => begin(is_large, body, budget).await,
        }
    };
    let (kept, rest) = match in_time(reading).await {
        Ok(read) => read,
        Err(unread) => return refuse_unread(&method, unread),
    };
    if let Some((checks, caller)) = &checks {
        let checked = AuthorizedCall { method, call: &stamped.call, parts: &parts, body: &kept.bytes };
        if let Err(refusal) = checked.may_pass(*checks, Some(caller)).await {
            return refusal;
        }
    }
    let (begun, repeatable) = (kept.bytes.clone(), method.repeatable);
    let passing =
        ForwardedRequest { protocol: Protocol::Grpc, parts: &parts, begun, rest, repeatable, for_users: false };
    plane.pass(passing).await.unwrap_or_else(|rejection| method.refuse(&rejection))
}

/// Whether a call that begins with these bytes is too large to be buffered. Its length follows the first byte.
fn is_large(begun: &[u8]) -> bool {
    let announced = begun.get(1..).and_then(<[u8]>::first_chunk).map_or(0, |length| u32::from_be_bytes(*length));
    begun.len().max(announced as usize) > REPLAYED_BYTES_MAX
}

/// Returns whether this is a request of Milvus' REST API.
pub(super) fn is_rest(request: &Request<Body>) -> bool {
    request.version() < Version::HTTP_2 && REST.iter().any(|prefix| request.uri().path().starts_with(prefix))
}

/// Passes a request of the REST API to a proxy. `for_users` means that users have privileges here. For the REST API,
/// only a proxy can check them.
pub(super) async fn rest(plane: &DataPlane, request: Request<Body>, for_users: bool) -> Response<Body> {
    if !plane.proxies().answer(for_users) {
        let detail = match plane.proxies().answer(false) {
            true => "the proxies of Milvus check no users: set their common.security.authorizationEnabled".to_owned(),
            false => format!("Milvus' REST API {NO_PROXY}"),
        };
        return refused(&Rejection::Unavailable { detail });
    }
    let (parts, body) = request.into_parts();
    let verb = parts.uri.path().rsplit('/').next().unwrap_or_default();
    let repeatable = parts.method == Verb::GET || READS.contains(&verb);
    let (kept, rest) =
        match in_time(begin(|read| read.len() > REPLAYED_BYTES_MAX, body, plane.budget(repeatable))).await {
            Ok(read) => read,
            Err(BodyError::NoRoom) => {
                return refused(&Rejection::RateLimited { detail: "too many bytes in progress on this node".into() });
            }
            Err(BodyError::Refused(status)) => {
                return refused(&Rejection::Unavailable { detail: status.message().to_owned() });
            }
        };
    let begun = kept.bytes.clone();
    let passing = ForwardedRequest { protocol: Protocol::Rest, parts: &parts, begun, rest, repeatable, for_users };
    plane.pass(passing).await.unwrap_or_else(|rejection| refused(&rejection))
}

async fn in_time<'b>(
    reading: impl Future<Output = Result<(BufferedBody<'b>, Option<Body>), BodyError>>,
) -> Result<(BufferedBody<'b>, Option<Body>), BodyError> {
    match tokio::time::timeout(limits::CALL_TIME_MAX, reading).await {
        Ok(read) => read,
        Err(_) => Err(BodyError::Refused(tonic::Status::deadline_exceeded("the request did not come in time"))),
    }
}

/// Returns an error in the form of Milvus' REST API.
fn refused(rejection: &Rejection) -> Response<Body> {
    let status = rejection.to_status();
    let text = serde_json::json!({ "code": status.code, "message": status.reason }).to_string();
    let mut response = Response::new(Body::new(http_body_util::Full::new(bytes::Bytes::from(text))));
    *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    response.headers_mut().insert(header::CONTENT_TYPE, header::HeaderValue::from_static("application/json"));
    response
}
