//! Calls that only Milvus' proxies serve. The callers are checked here like all others, and the request then goes to a
//! proxy.

use http::{Request, Response};
use roost_platform::trace::{self, CallPhase};
use roost_state_machine::error::Rejection;
use roost_state_machine::limits;
use tonic::body::Body;

use super::active_call::ActiveCall;
use super::audit::CallRequest;
use super::checks::AuthContext;
use super::methods::MethodInfo;
use super::state::Ingress;
use super::unary::reject_body;
use super::uncounted_searches::is_search;
use crate::budget::MemoryAccount;
use crate::budget::body::{BodyError, BufferedBody, read_body_up_to, read_prefix};
use crate::gateway::dataplane::{DataPlane, ForwardedRequest, ProxyProtocol, declared_length};

/// Maximum size of a data plane request that is fully buffered for authorization. This is four times the default limit
/// of Milvus proxies (proxy.grpc.serverMaxRecvSize).
pub(super) const REQUEST_BYTES_MAX: usize = 256 << 20;
/// Requests up to this size are buffered, so that they can be retried on another proxy. Searches are far smaller.
/// Larger requests are streamed.
pub(super) const REPLAY_BYTES_MAX: usize = 1 << 20;
const IMPORT_PATH: &str = "/milvus.proto.milvus.MilvusService/Import";

pub(super) async fn serve(
    ingress: &Ingress,
    plane: &DataPlane,
    request: Request<Body>,
    method: MethodInfo,
    active: &ActiveCall,
    auth: &AuthContext<'_>,
) -> Response<Body> {
    let (mut parts, body) = request.into_parts();
    let account = MemoryAccount::for_request(&parts.extensions);
    // Authorization and the ceiling for searches need the whole request. Any other large one is streamed.
    let reading = async {
        if auth.needs_authorization() || is_search(parts.uri.path()) {
            read_body_up_to(REQUEST_BYTES_MAX, body, account).await.map(|buffered| (buffered, None))
        } else {
            read_prefix(is_large, body, account).await
        }
    };
    let (buffered, tail) = match read_with_timeout(reading).await {
        Ok(read) => read,
        Err(error) => return reject_body(&method, error),
    };
    let request = CallRequest { method, call: &active.call, parts: &parts, body: &buffered.bytes };
    let database = auth.record_database(ingress, request).unwrap_or_default();
    if let Err(error) = auth.authorize(request, &ingress.audit).await {
        return error;
    }
    if let Err(rejection) = ingress.admit_search(parts.uri.path(), database, &buffered.bytes) {
        return method.reject(&rejection);
    }
    let mut prefix = buffered.bytes.clone();
    if is_decoded(parts.uri.path(), auth) {
        prefix = match auth.authorize_import(request, &ingress.audit).await {
            Ok(body) => body,
            Err(error) => return error,
        };
    }
    auth.adapt_credential(&mut parts.headers);
    let forwarded = ForwardedRequest {
        protocol: ProxyProtocol::Grpc,
        parts: &parts,
        prefix,
        tail,
        idempotent: method.idempotent,
        require_auth: false,
    };
    plane.forward(forwarded).await.unwrap_or_else(|rejection| match rejection {
        // SDKs retry on gRPC's UNAVAILABLE, as when a proxy is down, but not on a Milvus error code.
        Rejection::Unavailable { detail } => tonic::Status::unavailable(detail).into_http(),
        rejection => method.reject(&rejection),
    })
}

/// Whether the request is decoded on its way: only an import, whose files may need another privilege.
pub(super) fn is_decoded(path: &str, auth: &AuthContext<'_>) -> bool {
    auth.needs_authorization() && path == IMPORT_PATH
}

/// Whether a call that begins with these bytes is too large to be buffered.
fn is_large(prefix: &[u8]) -> bool {
    prefix.len().max(declared_length(prefix).unwrap_or(0) as usize) > REPLAY_BYTES_MAX
}

pub(super) async fn read_with_timeout(
    reading: impl Future<Output = Result<(BufferedBody, Option<Body>), BodyError>>,
) -> Result<(BufferedBody, Option<Body>), BodyError> {
    let _phase = trace::enter(CallPhase::Request);
    match tokio::time::timeout(limits::CALL_TIMEOUT_MAX, reading).await {
        Ok(read) => read,
        Err(_) => Err(BodyError::Rejected(tonic::Status::deadline_exceeded("the request did not come in time"))),
    }
}
