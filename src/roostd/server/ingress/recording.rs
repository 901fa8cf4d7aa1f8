//! Feeds the call recorder: starts a record for each call and sets its outcome from the reply, which is not modified.

use std::ops::Range;
use std::time::Instant;

use http::{Request, Response};
use roost_cluster::peers::OPERATOR_KEY;
use roost_cluster::rpc::remote_addr;
use roost_milvus::access::AuthenticatedOperator;
use roost_platform::trace::Timeline;
use tonic::body::Body;

use super::active_call::ListenerKind;
use super::audit::{AuditRedactor, is_rest_audited};
use super::methods::MethodInfo;
use super::reply_status::{ReplyFormat, ReplyObserver, ReplyStatus, observe};
use super::rest;
use super::state::Ingress;
use super::written_rows::RowCounter;
use crate::monitor::calls::{CallOutcome, CallRecord, IncomingCall, RecordedResult, Traffic};

const REASON_BYTES_MAX: usize = 256;
const HIDDEN: &str = "(hidden, because it may repeat a secret of the request)";
/// Milvus' errors about collections, partitions, channels, segments, indexes, databases and nodes quote only names.
const NAMING_CODES: Range<i64> = 100..1000;

pub(super) struct CallTracker {
    pub record: CallRecord,
    /// `None` for the REST API.
    method: Option<MethodInfo>,
    /// Audited requests may contain secrets, so their errors are recorded only after redaction with `secrets`.
    is_audited: bool,
    secrets: Option<AuditRedactor>,
    rows: Option<RowCounter>,
}

impl Ingress {
    /// Health, reflection and unknown methods get no record.
    pub(super) fn start_record(
        &self,
        side: ListenerKind,
        method: Option<MethodInfo>,
        request: &mut Request<Body>,
    ) -> (Option<CallTracker>, Timeline) {
        let path = request.uri().path();
        let (index, is_audited) = match method {
            Some(method) => (method.index, method.audited),
            None if side == ListenerKind::Client && rest::is_rest_path(path) => {
                (self.recorder.rest_method(path), is_rest_audited(path))
            }
            None => return (None, Timeline::new(Instant::now(), None, false)),
        };
        let operator = (side == ListenerKind::Internal).then(|| operator_name(request)).flatten();
        let arrival = IncomingCall {
            method: index,
            user: operator.as_deref().unwrap_or_default(),
            is_operator_read: operator.is_some() && !is_audited,
            source: remote_addr(request),
        };
        let (record, timeline) = self.recorder.begin(&arrival, request.headers_mut());
        (Some(CallTracker { record, method, is_audited, secrets: None, rows: None }), timeline)
    }

    /// Counts a client's call for the database that it names.
    pub(super) fn record_database(&self, record: &CallRecord, name: &str, request_bytes: u64) {
        let exists = || matches!(self.raft.view().and_then(|view| view.database(name)), Ok(Some(_)));
        record.set_database(name, request_bytes, exists);
    }
}

/// Returns an operator's name as it appears in the audit log.
fn operator_name(request: &Request<Body>) -> Option<String> {
    let claimed = || Some(request.headers().get(OPERATOR_KEY)?.to_str().ok()?.to_owned());
    request.extensions().get().map(AuthenticatedOperator::principal).or_else(claimed)
}

impl CallTracker {
    /// Must run in the call's trace scope. If the status is in the reply body, the record ends with the last chunk;
    /// otherwise it ends now.
    pub fn track_response(mut self, mut response: Response<Body>) -> Response<Body> {
        self.secrets = self.is_audited.then(|| response.extensions_mut().remove()).flatten();
        if let Some(failure) = ReplyStatus::from_grpc_error(response.headers()) {
            self.record_status(failure);
            return response;
        }
        let format = match self.method {
            None => ReplyFormat::Rest(response.status()),
            // gRPC errors use HTTP status 200, so this is a plain HTTP error.
            Some(_) if !response.status().is_success() => {
                self.record_status(ReplyStatus::Rest(response.status(), Vec::new()));
                return response;
            }
            Some(MethodInfo { status: Some(location), server_streaming: false, .. }) => ReplyFormat::Grpc(location),
            Some(_) => {
                self.record_status(ReplyStatus::Success);
                return response;
            }
        };
        self.record.begin_reply();
        self.rows = self.record.writes_rows().then(|| RowCounter::new(self.method.is_none()));
        response.map(|body| observe(body, Some(format), self))
    }

    fn record_status(&mut self, status: ReplyStatus) {
        let may_have_rows = !self.is_audited && self.method.is_none_or(|method| method.proxied);
        let quoting_code = if may_have_rows { quoting_code(&status) } else { None };
        let mut result = classify_status(status, self.method.is_some_and(|method| method.proxied));
        if result.outcome != CallOutcome::Ok {
            let may_quote = matches!(result.outcome, CallOutcome::Refused | CallOutcome::Error);
            result.reason = match (self.secrets.clone(), quoting_code) {
                (_, Some(code)) if may_quote => format!("code {code} (hidden, because it may quote a filter or rows)"),
                (None, _) if may_quote && self.is_audited => HIDDEN.to_owned(),
                (secrets, _) => secrets.unwrap_or_default().scrub(&result.reason, REASON_BYTES_MAX),
            };
        }
        self.record.set_result(result);
    }
}

impl ReplyObserver for CallTracker {
    fn on_status(&mut self, status: ReplyStatus) {
        self.record_status(status);
    }

    fn on_data(&mut self, chunk: &[u8]) {
        let written_rows = self.rows.as_mut().map_or(0, |counter| counter.read(chunk));
        self.record.add_to_reply(Traffic { written_rows, received_bytes: 0, sent_bytes: chunk.len() as u64 });
    }
}

/// Returns the code of a proxy's error whose text may quote the request. gRPC's codes are negative.
fn quoting_code(status: &ReplyStatus) -> Option<i64> {
    let code = match status {
        ReplyStatus::Success | ReplyStatus::Aborted(_) => return None,
        ReplyStatus::Milvus(status) => i64::from(status.code),
        ReplyStatus::Grpc(status) => -(status.code() as i64),
        ReplyStatus::Rest(_, body) => serde_json::from_slice::<serde_json::Value>(body).ok()?["code"].as_i64()?,
    };
    (!NAMING_CODES.contains(&code)).then_some(code)
}

pub(super) fn classify_status(status: ReplyStatus, is_proxied: bool) -> RecordedResult {
    match status {
        ReplyStatus::Success => RecordedResult::OK,
        ReplyStatus::Milvus(status) => RecordedResult::from_milvus(status, is_proxied),
        ReplyStatus::Grpc(status) => RecordedResult::from_grpc(&status),
        ReplyStatus::Rest(status, body) => RecordedResult::from_rest(status, &body),
        ReplyStatus::Aborted(error) => RecordedResult { outcome: CallOutcome::Error, reason: error.message().into() },
    }
}
