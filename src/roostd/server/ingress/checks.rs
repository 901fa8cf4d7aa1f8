//! Authentication, authorization and quota checks on the node where a client call enters the cluster. Credentials are
//! checked before the body is read, and the request before it runs or is forwarded. The leader does not check again.

use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use prost::Message;
use roost_cluster::call::Call;
use roost_cluster::rpc::{AuthProof, fields, remote_addr};
use roost_milvus::access::binlog_import::ImportSource;
use roost_milvus::access::guard::{AccessGuard, Caller};
use roost_milvus::access::{AccessRequest, AccessRule, Credential};
use roost_milvus::quota::{RateLimitedMethod, RateLimiter};
use roost_platform::trace::{self, CallPhase};
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::milvus::ImportRequest;
use tonic::Status;
use tonic::body::Body;

use super::audit::{AuditLog, CallRequest, DenialLog};
use super::state::Ingress;
use crate::gateway::dataplane::declared_length;
use crate::monitor::calls::CallRecord;

/// The access rule of one call and the guard that enforces it.
#[derive(Clone, Copy)]
pub(super) struct AccessCheck<'a> {
    /// `None` if authorization is disabled.
    pub guard: Option<&'a AccessGuard>,
    pub rule: &'a AccessRule,
}

#[derive(Clone, Copy)]
pub(super) struct QuotaCheck<'a> {
    pub limiter: &'a RateLimiter,
    pub spec: &'a RateLimitedMethod,
}

impl QuotaCheck<'_> {
    /// Fails if the call exceeds a rate limit or a quota denies it.
    pub async fn admit(&self, call: &Call, parts: &http::request::Parts, body: &Bytes) -> Result<(), Rejection> {
        self.limiter.read_barrier(call).await?;
        // A body that is not exactly one message is rejected when it is decoded.
        let message = fields::unframe(body).unwrap_or_default();
        self.limiter.admit(self.spec, message, &parts.headers)
    }
}

/// The result of authenticating a call, which is used to authorize its request.
pub(super) struct AuthContext<'a> {
    /// `None` if the method has no Milvus access rule.
    checks: Option<AccessCheck<'a>>,
    caller: Option<Caller>,
    /// Set for a client's call, which counts for its database.
    pub record: Option<&'a CallRecord>,
}

impl<'a> AuthContext<'a> {
    /// Verifies the password and sets the call's principal.
    pub async fn new(
        checks: Option<AccessCheck<'a>>,
        request: &mut Request<Body>,
        call: &mut Call,
        denials: &DenialLog,
    ) -> Result<Self, Status> {
        let Some(AccessCheck { guard: Some(guard), .. }) = checks else {
            return Ok(AuthContext { checks, caller: None, record: None });
        };
        let _phase = trace::enter(CallPhase::Authentication);
        let caller = guard.authenticate(request.headers(), call).await;
        let record = |error: &Status| {
            denials.record_status(&call.principal, remote_addr(request), request.uri().path(), error);
        };
        let caller = caller.inspect_err(record)?;
        call.principal = caller.name.to_string();
        request.extensions_mut().insert(AuthProof::Password);
        Ok(AuthContext { checks, caller: Some(caller), record: None })
    }

    /// Checks the files of an Import call that [`Self::authorize`] has allowed. Returns the body for the proxy.
    pub async fn authorize_import(&self, request: CallRequest<'_>, audit: &AuditLog) -> Result<Bytes, Response<Body>> {
        let message = fields::unframe(request.body).unwrap_or_default();
        let (Some(AccessCheck { guard: Some(guard), .. }), Some(caller)) = (self.checks, &self.caller) else {
            return Ok(fields::frame(message));
        };
        let token = async {
            let import = ImportRequest::decode(message).map_err(|error| Status::invalid_argument(error.to_string()))?;
            let source =
                ImportSource { paths: import.files.iter().map(String::as_str).collect(), options: &import.options };
            guard.authorize_import(caller, request.call, &source).await
        };
        let token =
            token.await.map_err(|status| deny(audit, request, self.access_request(request).as_ref(), status))?;
        // Appending keeps the fields that Roost does not know.
        let addition = ImportRequest { options: Vec::from_iter(token), ..ImportRequest::default() };
        Ok(fields::frame(&[message, &addition.encode_to_vec()].concat()))
    }

    /// Counts a client's call for its database, and returns that. The request's body may be only its start.
    pub fn record_database<'r>(&self, ingress: &Ingress, request: CallRequest<'r>) -> Option<&'r str> {
        let record = self.record?;
        let prefix = request.body.get(fields::FRAME_HEADER_LEN..).unwrap_or_default();
        let database = AccessRequest::database_in_prefix(self.checks?.rule, prefix, &request.parts.headers);
        ingress.record_database(record, database, declared_length(request.body).unwrap_or(0).into());
        Some(database)
    }

    /// Lets a proxy accept the previous password of a user.
    pub fn adapt_credential(&self, headers: &mut HeaderMap) {
        let guard = self.checks.and_then(|checks| checks.guard);
        if guard.zip(self.caller.as_ref()).is_some_and(|(guard, caller)| guard.needs_stand_in(caller)) {
            Credential::name_stand_in(headers);
        }
    }

    pub fn needs_authorization(&self) -> bool {
        self.caller.is_some()
    }

    /// Returns the database and object that the request accesses, for the audit log.
    pub fn access_request<'r>(&'r self, request: CallRequest<'r>) -> Option<AccessRequest<'r>> {
        AccessRequest::new(self.checks?.rule, fields::unframe(request.body)?, &request.parts.headers).ok()
    }

    pub async fn authorize(&self, request: CallRequest<'_>, audit: &AuditLog) -> Result<(), Response<Body>> {
        let (Some(AccessCheck { guard: Some(guard), rule }), Some(caller)) = (self.checks, &self.caller) else {
            return Ok(());
        };
        let _phase = trace::enter(CallPhase::Authorization);
        let deny = |access: Option<&AccessRequest<'_>>, status| deny(audit, request, access, status);
        let Some(message) = fields::unframe(request.body) else {
            let reason = "a call has one request; a compressed one needs grpc-encoding";
            return Err(deny(None, Status::unimplemented(reason)));
        };
        let access = match AccessRequest::new(rule, message, &request.parts.headers) {
            Ok(access) => access,
            Err(malformed) => return Err(deny(None, Status::invalid_argument(malformed.to_string()))),
        };
        guard.authorize(caller, request.call, access).await.map_err(|status| deny(Some(&access), status))
    }
}

fn deny(
    audit: &AuditLog,
    request: CallRequest<'_>,
    access: Option<&AccessRequest<'_>>,
    status: Status,
) -> Response<Body> {
    // Without a quorum the grants cannot be read, which says nothing about the caller.
    if status.code() != tonic::Code::Unavailable {
        audit.record_denial(request, access, &status);
    }
    status.into_http()
}
