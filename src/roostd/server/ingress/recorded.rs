//! Opens the record of a call, and gives it the verdict on the reply, which passes on unchanged.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use http_body::{Body as HttpBody, Frame, SizeHint};
use roost_core::access::Operator;
use roost_core::cluster::peers::OPERATOR;
use roost_core::rpc::source;
use roost_core::trace::Timeline;
use tonic::Status;
use tonic::body::Body;

use super::audit::{Secrets, is_rest_audited};
use super::dispatch::{Ingress, Side, grpc_code};
use super::methods::Method;
use super::reply_status::{Form, StatusReader};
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
        if let Some(failure) = failure_in(response.headers()) {
            self.judge(failure);
            return response;
        }
        let form = match self.method {
            None => Form::Rest(response.status()),
            // gRPC's own errors have the status 200.
            Some(_) if !response.status().is_success() => {
                self.judge(Verdict::of_rest(response.status(), &[]));
                return response;
            }
            Some(Method { status: Some(at), proxied, server_streaming: false, .. }) => {
                Form::Grpc { at, is_of_proxy: proxied }
            }
            Some(_) => {
                self.judge(Verdict::OK);
                return response;
            }
        };
        self.record.begin_reply();
        response.map(|body| {
            let mut watched = Watched { body, call: Some(self), reader: Some(StatusReader::new(form)) };
            if watched.body.is_end_stream() {
                watched.end(None);
            }
            Body::new(watched)
        })
    }

    fn judge(&mut self, mut verdict: Verdict) {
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

/// Reads gRPC's status from headers or trailers.
fn failure_in(headers: &HeaderMap) -> Option<Verdict> {
    let status = (grpc_code(headers) != 0).then(|| Status::from_header_map(headers))??;
    Some(Verdict::of_grpc(&status))
}

struct Watched {
    body: Body,
    /// `None` once the call is counted.
    call: Option<Recorded>,
    /// `None` once the status is known.
    reader: Option<StatusReader>,
}

impl Watched {
    fn see(&mut self, frame: &Frame<Bytes>) {
        if let (Some(data), Some(reader), Some(call)) = (frame.data_ref(), &mut self.reader, &mut self.call)
            && let Some(verdict) = reader.read(data)
        {
            call.judge(verdict);
            self.reader = None;
        }
        if frame.is_trailers() || self.body.is_end_stream() {
            self.end(frame.trailers_ref().and_then(failure_in));
        }
    }

    /// Counts the call before its caller sees the end.
    fn end(&mut self, failure: Option<Verdict>) {
        let Some(mut call) = self.call.take() else { return };
        if let Some(verdict) = failure.or_else(|| self.reader.as_ref().map(StatusReader::end)) {
            call.judge(verdict);
        }
    }
}

impl HttpBody for Watched {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let polled = ready!(Pin::new(&mut self.body).poll_frame(context));
        match &polled {
            Some(Ok(frame)) => self.see(frame),
            Some(Err(broken)) => self.end(Some(Verdict { outcome: Outcome::Error, reason: broken.message().into() })),
            None => self.end(None),
        }
        Poll::Ready(polled)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
