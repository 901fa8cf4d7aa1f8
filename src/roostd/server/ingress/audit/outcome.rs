//! Reads the outcome of an audited call from its reply, while the reply is passed on unchanged.

use http::Response;
use roost_state_machine::error::{Rejection, UNFINISHED_SUFFIX, code};
use serde_json::Value;
use tonic::Code;
use tonic::body::Body;

use super::super::methods::MethodInfo;
use super::super::reply_status::{ReplyFormat, ReplyStatus, observe};
use super::Entry;

pub struct AuditOutcome {
    pub name: &'static str,
    /// Milvus' code, or gRPC's or HTTP's as a negative number.
    pub code: i64,
    pub reason: String,
}

impl AuditOutcome {
    fn done() -> Self {
        AuditOutcome { name: "done", code: 0, reason: String::new() }
    }

    fn failed(code: i64, reason: &str) -> Self {
        let unknown = Rejection::OutcomeUnknown { detail: String::new() }.code();
        let is_unknown = [unknown, -(Code::DeadlineExceeded as i32)].map(i64::from).contains(&code);
        let is_unavailable = [code::UNAVAILABLE, -(Code::FailedPrecondition as i32)].map(i64::from).contains(&code);
        let name = match () {
            // The change is committed, although the caller was told that it cannot be used yet.
            () if is_unavailable && reason.ends_with(UNFINISHED_SUFFIX) => "done",
            () if is_unknown => "unknown",
            () => "refused",
        };
        AuditOutcome { name, code, reason: reason.to_owned() }
    }

    fn unknown() -> Self {
        AuditOutcome { name: "unknown", code: 0, reason: "the call ended without a complete answer".to_owned() }
    }

    fn from_reply(status: ReplyStatus) -> Self {
        match status {
            ReplyStatus::Success => AuditOutcome::done(),
            ReplyStatus::Milvus(status) => AuditOutcome::failed(status.code.into(), &status.reason),
            ReplyStatus::Grpc(status) => AuditOutcome::failed(-(status.code() as i64), status.message()),
            ReplyStatus::Rest(status, body) => {
                let body: Value = serde_json::from_slice(&body).unwrap_or_default();
                let code = body["code"].as_i64().unwrap_or(-i64::from(status.as_u16()));
                AuditOutcome::failed(code, body["message"].as_str().unwrap_or_default())
            }
            ReplyStatus::Aborted(_) => AuditOutcome::unknown(),
        }
    }
}

/// The entry of an in-flight call. It is written on drop, even if the caller has disconnected.
pub struct PendingAudit {
    entry: Entry,
    /// `None` for the REST API.
    method: Option<MethodInfo>,
    outcome: Option<AuditOutcome>,
}

impl PendingAudit {
    pub(super) fn new(entry: Entry, method: Option<MethodInfo>) -> Self {
        PendingAudit { entry, method, outcome: None }
    }

    fn set_outcome(&mut self, status: ReplyStatus) {
        self.outcome = Some(AuditOutcome::from_reply(status));
    }
}

impl Drop for PendingAudit {
    fn drop(&mut self) {
        self.entry.write(&self.outcome.take().unwrap_or_else(AuditOutcome::unknown));
    }
}

/// Wraps the response so that the audit entry is written before the reply ends. Also attaches the request's redactor,
/// so that other layers that store the error can redact it too.
pub fn audit_response(pending: Option<PendingAudit>, mut response: Response<Body>) -> Response<Body> {
    let Some(mut pending) = pending else { return response };
    response.extensions_mut().insert(pending.entry.secrets.clone());
    if let Some(failure) = ReplyStatus::from_grpc_error(response.headers()) {
        pending.set_outcome(failure);
        return response;
    }
    let format = pending
        .method
        .map_or(Some(ReplyFormat::Rest(response.status())), |method| method.status.map(ReplyFormat::Grpc));
    response.map(|body| observe(body, format, move |status| pending.set_outcome(status)))
}
