//! Reads the outcome of an audited call from its reply, while the reply is passed on unchanged.

use http::Response;
use roost_core::error::{Rejection, UNFINISHED, code};
use serde_json::Value;
use tonic::Code;
use tonic::body::Body;

use super::super::methods::Method;
use super::super::reply_status::{Form, ReplyStatus, observe};
use super::Entry;

/// How a call ended.
pub struct Outcome {
    pub name: &'static str,
    /// Milvus' code, or gRPC's or HTTP's as a negative number.
    pub code: i64,
    pub reason: String,
}

impl Outcome {
    fn done() -> Self {
        Outcome { name: "done", code: 0, reason: String::new() }
    }

    fn failed(code: i64, reason: &str) -> Self {
        let unknown = Rejection::OutcomeUnknown { detail: String::new() }.code();
        let is_unknown = [unknown, -(Code::DeadlineExceeded as i32)].map(i64::from).contains(&code);
        let is_unavailable = [code::UNAVAILABLE, -(Code::FailedPrecondition as i32)].map(i64::from).contains(&code);
        let name = match () {
            () if is_unavailable && reason.ends_with(UNFINISHED) => "done",
            () if is_unknown => "unknown",
            () => "refused",
        };
        Outcome { name, code, reason: reason.to_owned() }
    }

    fn unknown() -> Self {
        Outcome { name: "unknown", code: 0, reason: "the call ended without a complete answer".to_owned() }
    }

    fn of(status: ReplyStatus) -> Self {
        match status {
            ReplyStatus::Success => Outcome::done(),
            ReplyStatus::Milvus(status) => Outcome::failed(status.code.into(), &status.reason),
            ReplyStatus::Grpc(status) => Outcome::failed(-(status.code() as i64), status.message()),
            ReplyStatus::Rest(status, body) => {
                let body: Value = serde_json::from_slice(&body).unwrap_or_default();
                let code = body["code"].as_i64().unwrap_or(-i64::from(status.as_u16()));
                Outcome::failed(code, body["message"].as_str().unwrap_or_default())
            }
            ReplyStatus::Broken(_) => Outcome::unknown(),
        }
    }
}

/// A call that is being executed. Its line is written when this is dropped, even if its caller has left.
pub struct Pending {
    entry: Entry,
    /// `None` for the REST API.
    method: Option<Method>,
    outcome: Option<Outcome>,
}

impl Pending {
    pub(super) fn new(entry: Entry, method: Option<Method>) -> Self {
        Pending { entry, method, outcome: None }
    }

    fn learn(&mut self, status: ReplyStatus) {
        self.outcome = Some(Outcome::of(status));
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        self.entry.write(&self.outcome.take().unwrap_or_else(Outcome::unknown));
    }
}

/// Returns the response so that the call's line is written before the end of the reply is sent. The response
/// carries the secrets of the request, so that others who keep its error can remove them too.
pub fn observed(pending: Option<Pending>, mut response: Response<Body>) -> Response<Body> {
    let Some(mut pending) = pending else { return response };
    response.extensions_mut().insert(pending.entry.secrets.clone());
    if let Some(failure) = ReplyStatus::failure_in(response.headers()) {
        pending.learn(failure);
        return response;
    }
    let form = pending.method.map_or(Some(Form::Rest(response.status())), |method| method.status.map(Form::Grpc));
    response.map(|body| observe(body, form, move |status| pending.learn(status)))
}
