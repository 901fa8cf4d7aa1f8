//! Checks clients' calls where they enter the cluster: the metadata before the body is read, and the request before it
//! is executed or forwarded. A forwarded call was already checked by the node that forwarded it.

use bytes::Bytes;
use http::{Request, Response};
use roost_core::access::guard::{Caller, Guard};
use roost_core::access::{AccessRequest, Rule};
use roost_core::cluster::call::Call;
use roost_core::error::Rejection;
use roost_core::quota::{Counted, Gate};
use roost_core::rpc::{Proof, fields, source};
use roost_core::trace::{self, Phase};
use tonic::Status;
use tonic::body::Body;

use super::audit::{Audit, Audited, Denials};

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
        let message = fields::message(body).unwrap_or_default();
        self.gate.admit(self.counted, message, &parts.headers)
    }
}

/// The checks of a call whose caller has been authenticated, if that is required.
pub(super) struct Authenticated<'a> {
    /// `None` if the call is not one of Milvus'.
    checks: Option<Checks<'a>>,
    caller: Option<Caller>,
}

impl<'a> Authenticated<'a> {
    /// Verifies the password, and stamps the call with the user's name.
    pub async fn new(
        checks: Option<Checks<'a>>,
        request: &mut Request<Body>,
        call: &mut Call,
        denials: &Denials,
    ) -> Result<Self, Status> {
        let Some(Checks { guard: Some(guard), .. }) = checks else { return Ok(Authenticated { checks, caller: None }) };
        let _phase = trace::enter(Phase::Authentication);
        let caller = guard.authenticate(request.headers(), call).await;
        let record = |wrong: &Status| {
            denials.record_status(&call.principal, source(request), request.uri().path(), wrong);
        };
        let caller = caller.inspect_err(record)?;
        call.principal = caller.name.to_string();
        request.extensions_mut().insert(Proof::Password);
        Ok(Authenticated { checks, caller: Some(caller) })
    }

    /// Whether the caller's privileges are checked.
    pub fn is_user(&self) -> bool {
        self.caller.is_some()
    }

    /// Returns what the request is about, for the audit log.
    pub fn asking<'r>(&'r self, request: Audited<'r>) -> Option<AccessRequest<'r>> {
        AccessRequest::new(self.checks?.rule, fields::message(request.body)?, &request.parts.headers).ok()
    }

    /// Checks that the caller may make this request.
    pub async fn may_pass(&self, request: Audited<'_>, audit: &Audit) -> Result<(), Response<Body>> {
        let (Some(Checks { guard: Some(guard), rule }), Some(caller)) = (self.checks, &self.caller) else {
            return Ok(());
        };
        let _phase = trace::enter(Phase::Authorization);
        let refused = |asking: Option<&AccessRequest<'_>>, status: Status| {
            // Without a quorum the grants cannot be read, which says nothing about the caller.
            if status.code() != tonic::Code::Unavailable {
                audit.denied(request, asking, &status);
            }
            status.into_http()
        };
        let Some(message) = fields::message(request.body) else {
            let why = "a call has one request; a compressed one needs grpc-encoding";
            return Err(refused(None, Status::unimplemented(why)));
        };
        let asking = match AccessRequest::new(rule, message, &request.parts.headers) {
            Ok(asking) => asking,
            Err(malformed) => return Err(refused(None, Status::invalid_argument(malformed.to_string()))),
        };
        guard.authorize(caller, request.call, asking).await.map_err(|status| refused(Some(&asking), status))
    }
}
