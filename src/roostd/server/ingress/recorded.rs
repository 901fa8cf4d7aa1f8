//! Opens the record of a call, and gives it the verdict on the reply, which passes on unchanged.

use std::time::Instant;

use http::{Request, Response};
use roost_core::access::Operator;
use roost_core::cluster::peers::OPERATOR;
use roost_core::rpc::source;
use roost_core::trace::Timeline;
use tonic::body::Body;

use super::audit::{Secrets, is_rest_audited};
use super::dispatch::{Ingress, Side};
use super::methods::Method;
use super::reply_status::{Form, ReplyStatus, observe};
use super::rest;
use crate::monitor::calls::{Arrival, Outcome, Record, Verdict};

const REASON_BYTES_MAX: usize = 256;
const HIDDEN: &str = "(hidden, because it may repeat a secret of the request)";

/// A call with its record.
pub(super) struct Recorded {
    pub record: Record,
    /// `None` for the REST API.
    method: Option<Method>,
    /// The requests of audited methods may contain secrets, which the audit log finds.
    is_audited: bool,
    secrets: Option<Secrets>,
}

impl Ingress {
    /// Health, reflection and unknown methods get no record.
    pub(super) fn record(
        &self,
        side: Side,
        method: Option<Method>,
        request: &mut Request<Body>,
    ) -> (Option<Recorded>, Timeline) {
        let path = request.uri().path();
        let (place, is_audited) = match method {
            Some(method) => (method.place, method.audited),
            None if side == Side::Client && rest::is_path(path) => {
                (self.recorder.rest_method(path), is_rest_audited(path))
            }
            None => return (None, Timeline::new(Instant::now(), None, false)),
        };
        let operator = (side == Side::Internal).then(|| operator(request)).flatten();
        let arrival = Arrival {
            method: place,
            user: operator.as_deref().unwrap_or_default(),
            is_read_of_operator: operator.is_some() && !is_audited,
            source: source(request),
        };
        let (record, timeline) = self.recorder.begin(&arrival, request.headers_mut());
        (Some(Recorded { record, method, is_audited, secrets: None }), timeline)
    }
}

/// Returns the name under which the audit log knows an operator.
fn operator(request: &Request<Body>) -> Option<String> {
    let claimed = || Some(request.headers().get(OPERATOR)?.to_str().ok()?.to_owned());
    request.extensions().get().map(Operator::principal).or_else(claimed)
}

impl Recorded {
    /// Must run in the call's scope. A call with Milvus' status ends with the last piece of its reply, and any other
    /// one now.
    pub fn answered(mut self, mut response: Response<Body>) -> Response<Body> {
        self.secrets = self.is_audited.then(|| response.extensions_mut().remove()).flatten();
        if let Some(failure) = ReplyStatus::failure_in(response.headers()) {
            self.judge(failure);
            return response;
        }
        let form = match self.method {
            None => Form::Rest(response.status()),
            // gRPC's own errors have the status 200.
            Some(_) if !response.status().is_success() => {
                self.judge(ReplyStatus::Rest(response.status(), Vec::new()));
                return response;
            }
            Some(Method { status: Some(at), server_streaming: false, .. }) => Form::Grpc(at),
            Some(_) => {
                self.judge(ReplyStatus::Success);
                return response;
            }
        };
        self.record.begin_reply();
        response.map(|body| observe(body, Some(form), move |status| self.judge(status)))
    }

    fn judge(&mut self, status: ReplyStatus) {
        let mut verdict = verdict_on(status, self.method.is_some_and(|method| method.proxied));
        if verdict.outcome != Outcome::Ok {
            let may_quote = self.is_audited && matches!(verdict.outcome, Outcome::Refused | Outcome::Error);
            verdict.reason = match self.secrets.clone() {
                None if may_quote => HIDDEN.to_owned(),
                secrets => secrets.unwrap_or_default().scrub(&verdict.reason, REASON_BYTES_MAX),
            };
        }
        self.record.set_verdict(verdict);
    }
}

pub(super) fn verdict_on(status: ReplyStatus, is_of_proxy: bool) -> Verdict {
    match status {
        ReplyStatus::Success => Verdict::OK,
        ReplyStatus::Milvus(status) => Verdict::of_milvus(status, is_of_proxy),
        ReplyStatus::Grpc(status) => Verdict::of_grpc(&status),
        ReplyStatus::Rest(status, body) => Verdict::of_rest(status, &body),
        ReplyStatus::Broken(error) => Verdict { outcome: Outcome::Error, reason: error.message().into() },
    }
}
