//! Checks clients' calls where they enter the cluster: the metadata before the body is read, and the request before it
//! is executed or forwarded. Writes are recorded in the audit log. A forwarded call was already checked by the node
//! that forwarded it.

use bytes::Bytes;
use http::{HeaderMap, Response};
use http_body_util::BodyExt;
use prost::Message;
use roost_core::access::guard::{Caller, Guard};
use roost_core::access::{AccessRequest, Rule, audit};
use roost_core::cluster::call::Call;
use roost_core::error::Rejection;
use roost_core::pb::common;
use roost_core::quota::{Counted, Gate};
use tonic::body::Body;
use tonic::{Code, Status};

use super::methods::{Method, Route};

/// Maximum size of a reply that is read for the audit log. The reply to a write is little more than a status. A longer
/// reply is passed on unread.
const REPLY_BYTES_MAX: u64 = 64 << 10;

/// The checks of one call.
#[derive(Clone, Copy)]
pub(super) struct Checks<'a> {
    /// `None` allows every caller everything.
    pub guard: Option<&'a Guard>,
    pub rule: &'a Rule,
}

/// The quota that applies to one call.
#[derive(Clone, Copy)]
pub(super) struct QuotaCheck<'a> {
    pub gate: &'a Gate,
    pub counted: &'a Counted,
}

impl QuotaCheck<'_> {
    /// Checks that the call is within the rates and not denied.
    pub async fn admitted(&self, call: &Call, parts: &http::request::Parts, body: &Bytes) -> Result<(), Rejection> {
        self.gate.catch_up(call).await?;
        // A body that is not exactly one message is rejected when it is decoded.
        let message = roost_core::rpc::fields::message(body).unwrap_or_default();
        self.gate.admit(self.counted, message, &parts.headers)
    }
}

/// Returns the caller, or `None` if callers are not authenticated.
pub(super) async fn caller(
    checks: Option<Checks<'_>>,
    path: &str,
    headers: &HeaderMap,
    call: &Call,
) -> Result<Option<Caller>, Response<Body>> {
    let Some(Checks { guard: Some(guard), .. }) = checks else { return Ok(None) };
    guard.authenticate(headers, call).await.map(Some).map_err(|status| {
        audit::denied(call, path, None, &status);
        status.into_http()
    })
}

/// A call whose caller has been authenticated, with its whole request.
#[derive(Clone, Copy)]
pub(super) struct AuthorizedCall<'a> {
    pub method: Method,
    pub call: &'a Call,
    pub parts: &'a http::request::Parts,
    pub body: &'a Bytes,
}

impl AuthorizedCall<'_> {
    /// Checks that the caller may make this request.
    pub async fn may_pass(&self, checks: Checks<'_>, caller: Option<&Caller>) -> Result<(), Response<Body>> {
        let (Some(guard), Some(caller)) = (checks.guard, caller) else { return Ok(()) };
        let refused = |asking: Option<&AccessRequest<'_>>, status: Status| {
            audit::denied(self.call, self.parts.uri.path(), asking, &status);
            status.into_http()
        };
        let Some(message) = roost_core::rpc::fields::message(self.body) else {
            return Err(refused(
                None,
                Status::unimplemented("a call has one request; a compressed one needs grpc-encoding"),
            ));
        };
        let asking = match AccessRequest::new(checks.rule, message, &self.parts.headers) {
            Ok(asking) => asking,
            Err(malformed) => return Err(refused(None, Status::invalid_argument(malformed.to_string()))),
        };
        guard.authorize(caller, self.call, asking).await.map_err(|status| refused(Some(&asking), status))
    }

    /// Records the outcome in the audit log, if the call is a write.
    pub async fn done(&self, checks: Checks<'_>, response: Response<Body>) -> Response<Body> {
        if self.method.route != Route::Log || !checks.rule.is_about_something() || !audit::is_on() {
            return response;
        }
        let asking = roost_core::rpc::fields::message(self.body)
            .map(|message| AccessRequest::new(checks.rule, message, &self.parts.headers));
        match asking {
            Some(Ok(asking)) => {
                let (response, code, reason) = outcome(self.method, response).await;
                audit::done(self.call, self.parts.uri.path(), &asking, code, &reason);
                response
            }
            _ => response,
        }
    }
}

/// Reads the outcome from a reply, and returns the reply unchanged. The outcome is Milvus' code and text. If the reply
/// has none, it is gRPC's text, with the code as a negative number.
async fn outcome(method: Method, response: Response<Body>) -> (Response<Body>, i32, String) {
    let (parts, body) = response.into_parts();
    if let Some(status) = Status::from_header_map(&parts.headers).filter(|status| status.code() != Code::Ok) {
        let (code, reason) = (-(status.code() as i32), status.message().to_owned());
        return (Response::from_parts(parts, body), code, reason);
    }
    if http_body::Body::size_hint(&body).lower() > REPLY_BYTES_MAX {
        return (Response::from_parts(parts, body), 0, String::new());
    }
    let collected = match body.collect().await {
        Ok(collected) => collected,
        Err(status) => {
            let (code, reason) = (-(status.code() as i32), status.message().to_owned());
            return (status.into_http(), code, reason);
        }
    };
    let trailers = collected.trailers().cloned();
    let bytes = collected.to_bytes();
    let status = method.status_in(&bytes).and_then(|status| common::Status::decode(status).ok()).unwrap_or_default();
    let body = http_body_util::Full::new(bytes).with_trailers(std::future::ready(trailers.map(Ok)));
    (Response::from_parts(parts, Body::new(body)), status.code, status.reason)
}
