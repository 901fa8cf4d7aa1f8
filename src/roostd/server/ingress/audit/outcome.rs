//! Reads the outcome of an audited call from its reply, while the reply is passed on unchanged.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::{Response, StatusCode};
use http_body::{Body as HttpBody, Frame, SizeHint};
use prost::Message;
use roost_core::error::{Rejection, UNFINISHED, code};
use roost_core::pb::common;
use serde_json::Value;
use tonic::body::Body;
use tonic::{Code, Status};

use super::super::methods::Method;
use super::Entry;

/// A refusal is little more than a status, so a longer reply is a success.
const REFUSAL_BYTES_MAX: usize = 64 << 10;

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

    fn of_grpc(status: Option<&Status>) -> Option<Self> {
        let failure = status.filter(|status| status.code() != Code::Ok)?;
        Some(Outcome::failed(-(failure.code() as i64), failure.message()))
    }

    fn of_milvus(method: Method, reply: &[u8]) -> Option<Self> {
        let status = common::Status::decode(method.status_in(reply)?).ok()?;
        (status.code != 0 || status.error_code != 0).then(|| Outcome::failed(status.code.into(), &status.reason))
    }

    fn of_rest(status: StatusCode, reply: &[u8]) -> Option<Self> {
        let reply: Value = serde_json::from_slice(reply).unwrap_or_default();
        // The first version of the API reports a success as 200.
        match reply["code"].as_i64().filter(|code| ![0, 200].contains(code)) {
            Some(code) => Some(Outcome::failed(code, reply["message"].as_str().unwrap_or_default())),
            None => (!status.is_success()).then(|| Outcome::failed(-i64::from(status.as_u16()), "")),
        }
    }
}

/// A call that is being executed. It is written exactly once, even if its caller leaves before the answer.
pub struct Pending {
    entry: Option<Entry>,
    /// `None` for the REST API.
    method: Option<Method>,
}

impl Pending {
    pub(super) fn new(entry: Entry, method: Option<Method>) -> Self {
        Pending { entry: Some(entry), method }
    }

    fn end(&mut self, outcome: &Outcome) {
        if let Some(entry) = self.entry.take() {
            entry.write(outcome);
        }
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        self.end(&Outcome { name: "unknown", code: 0, reason: "the call ended without a complete answer".to_owned() });
    }
}

/// Returns the response so that the call's line is written before the end of the reply is sent. The response
/// carries the secrets of the request, so that others who keep its error can remove them too.
pub fn observed(pending: Option<Pending>, mut response: Response<Body>) -> Response<Body> {
    let Some(mut pending) = pending else { return response };
    if let Some(entry) = &pending.entry {
        response.extensions_mut().insert(entry.secrets.clone());
    }
    if let Some(failure) = Outcome::of_grpc(Status::from_header_map(response.headers()).as_ref()) {
        pending.end(&failure);
        return response;
    }
    let status = response.status();
    response.map(|body| Body::new(Observed { body, pending, status, begun: Vec::new() }))
}

struct Observed {
    body: Body,
    pending: Pending,
    status: StatusCode,
    begun: Vec<u8>,
}

impl Observed {
    fn end(&mut self, status: Option<&Status>) {
        let failure = Outcome::of_grpc(status).or_else(|| match self.pending.method {
            Some(method) => Outcome::of_milvus(method, &self.begun),
            None => Outcome::of_rest(self.status, &self.begun),
        });
        self.pending.end(&failure.unwrap_or_else(Outcome::done));
    }

    fn see(&mut self, frame: &Frame<Bytes>) {
        if let Some(data) = frame.data_ref() {
            let room = REFUSAL_BYTES_MAX - self.begun.len();
            self.begun.extend_from_slice(data.get(..room).unwrap_or(data));
        }
        if frame.is_trailers() || self.body.is_end_stream() {
            self.end(frame.trailers_ref().and_then(Status::from_header_map).as_ref());
        }
    }
}

impl HttpBody for Observed {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let polled = ready!(Pin::new(&mut self.body).poll_frame(context));
        match &polled {
            Some(Ok(frame)) => self.see(frame),
            // The outcome stays unknown.
            Some(Err(_)) => {}
            None => self.end(None),
        }
        Poll::Ready(polled)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
