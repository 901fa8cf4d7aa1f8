//! Reads Milvus' status from the first bytes of a reply while the reply passes. A success is recognized in place, so
//! rows are neither buffered nor copied. The metrics and the audit log both get their outcomes from here.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::{HeaderMap, StatusCode};
use http_body::{Body as HttpBody, Frame, SizeHint};
use prost::Message;
use prost::encoding::{WireType, decode_key, decode_varint};
use roost_core::pb::common;
use roost_core::rpc::fields::{self, FRAME_HEADER};
use tonic::Status;
use tonic::body::Body;

use super::dispatch::grpc_code;
use super::methods::StatusAt;

/// A failure is little more than a status, so a reply that needs more bytes is a success.
const FAILURE_BYTES_MAX: usize = 64 << 10;
/// Bytes that are copied at a time, if a status is split across pieces.
const STEP_BYTES: usize = 256;
/// The fields `error_code` and `code` of a status.
const CODES: [u32; 2] = [1, 3];

/// How the answers of the REST API begin.
const REST_START: &[u8] = br#"{"code":"#;
/// 200 means success in version 1, and "partition not found" in version 2.
const REST_FAILURE_200: &[u8] = br#"200,"message""#;

/// The form of a reply.
#[derive(Clone, Copy)]
pub(super) enum Form {
    Grpc(StatusAt),
    Rest(StatusCode),
}

/// What a reply says about its call.
#[derive(Debug)]
pub(super) enum ReplyStatus {
    Success,
    Milvus(common::Status),
    Grpc(Status),
    /// With the beginning of its body.
    Rest(StatusCode, Vec<u8>),
    /// The reply broke off.
    Broken(Status),
}

impl ReplyStatus {
    /// Reads gRPC's failure from headers or trailers.
    pub fn failure_in(headers: &HeaderMap) -> Option<Self> {
        (grpc_code(headers) != 0).then(|| Status::from_header_map(headers))?.map(ReplyStatus::Grpc)
    }
}

/// Returns a body that tells `observer` its status, and tells it again if the reply fails after that. The observer is
/// dropped before the caller sees the end. Without a form, only gRPC's status counts.
pub(super) fn observe(
    body: Body,
    form: Option<Form>,
    observer: impl FnMut(ReplyStatus) + Send + Unpin + 'static,
) -> Body {
    let mut observed =
        Observed { body, observer: Some(observer), reader: form.map(StatusReader::new), has_told: false };
    if observed.body.is_end_stream() {
        observed.end(None);
    }
    Body::new(observed)
}

struct Observed<O> {
    body: Body,
    observer: Option<O>,
    reader: Option<StatusReader>,
    has_told: bool,
}

impl<O: FnMut(ReplyStatus)> Observed<O> {
    fn see(&mut self, frame: &Frame<Bytes>) {
        if let (false, Some(data), Some(reader)) = (self.has_told, frame.data_ref(), &mut self.reader)
            && let (Some(status), Some(observer)) = (reader.read(data), &mut self.observer)
        {
            observer(status);
            self.has_told = true;
        }
        if frame.is_trailers() || self.body.is_end_stream() {
            self.end(frame.trailers_ref().and_then(ReplyStatus::failure_in));
        }
    }

    fn end(&mut self, failure: Option<ReplyStatus>) {
        let Some(mut observer) = self.observer.take() else { return };
        match failure {
            Some(failure) => observer(failure),
            None if self.has_told => {}
            None => observer(self.reader.as_ref().map_or(ReplyStatus::Success, StatusReader::end)),
        }
    }
}

impl<O: FnMut(ReplyStatus) + Unpin> HttpBody for Observed<O> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let polled = ready!(Pin::new(&mut self.body).poll_frame(context));
        match &polled {
            Some(Ok(frame)) => self.see(frame),
            Some(Err(broken)) => self.end(Some(ReplyStatus::Broken(broken.clone()))),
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

struct StatusReader {
    form: Form,
    /// The start of the reply, if its first piece did not decide.
    begun: Vec<u8>,
}

impl StatusReader {
    fn new(form: Form) -> Self {
        StatusReader { form, begun: Vec::new() }
    }

    /// Returns `None` while more of the reply is needed.
    fn read(&mut self, piece: &[u8]) -> Option<ReplyStatus> {
        if self.begun.is_empty()
            && let Some(verdict) = self.judge(piece)
        {
            return Some(verdict);
        }
        piece.chunks(STEP_BYTES).find_map(|step| {
            self.begun.extend_from_slice(step);
            self.judge(&self.begun).or_else(|| (self.begun.len() > FAILURE_BYTES_MAX).then(|| self.end()))
        })
    }

    /// Returns the status of a reply of which no more is read.
    fn end(&self) -> ReplyStatus {
        match self.form {
            Form::Rest(status) if !is_rest_success(status, &self.begun) => {
                ReplyStatus::Rest(status, self.begun.clone())
            }
            _ => ReplyStatus::Success,
        }
    }

    fn judge(&self, begun: &[u8]) -> Option<ReplyStatus> {
        match self.form {
            Form::Grpc(at) => Some(of_status(status_in(at, begun)?)),
            Form::Rest(status) => {
                let is_enough = begun.len() >= REST_START.len() + REST_FAILURE_200.len();
                (is_enough && is_rest_success(status, begun)).then_some(ReplyStatus::Success)
            }
        }
    }
}

/// Returns `None` if more bytes are needed, and an empty status if the reply has none that can be read.
fn status_in(at: StatusAt, begun: &[u8]) -> Option<&[u8]> {
    let ([compressed, length @ ..], rest) = begun.split_first_chunk::<FRAME_HEADER>()?;
    let length = u32::from_be_bytes(*length) as usize;
    if *compressed != 0 {
        return Some(&[]);
    }
    let StatusAt::Field(number) = at else { return rest.get(..length) };
    // Encoders write fields in the order of their numbers, and most replies begin with their status.
    let mut first = rest;
    match decode_key(&mut first) {
        Ok((field, WireType::LengthDelimited)) if field == number => {
            let length = usize::try_from(decode_varint(&mut first).ok()?).ok()?;
            first.get(..length)
        }
        Ok(_) if length > FAILURE_BYTES_MAX => Some(&[]),
        _ => Some(fields::field(rest.get(..length)?, number).unwrap_or_default()),
    }
}

fn of_status(status: &[u8]) -> ReplyStatus {
    if CODES.iter().all(|field| fields::integer(status, *field) == Ok(0)) {
        return ReplyStatus::Success;
    }
    common::Status::decode(status).map_or(ReplyStatus::Success, ReplyStatus::Milvus)
}

fn is_rest_success(status: StatusCode, begun: &[u8]) -> bool {
    let is_success = |code: &[u8]| match code {
        [b'0', b',' | b'}', ..] => true,
        [b'2', b'0', b'0', b',' | b'}', ..] => !code.starts_with(REST_FAILURE_200),
        _ => false,
    };
    !status.is_client_error() && !status.is_server_error() && begun.strip_prefix(REST_START).is_none_or(is_success)
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use roost_core::error::Rejection;
    use roost_core::pb::milvus::{ComponentInfo, ComponentStates, ShowCollectionsResponse};

    use super::*;
    use crate::monitor::calls::{Outcome, Verdict};
    use crate::server::ingress::recorded::verdict_on;

    fn grpc(at: StatusAt) -> Form {
        Form::Grpc(at)
    }

    fn framed(message: &impl Message) -> Vec<u8> {
        [&[0][..], &(message.encoded_len() as u32).to_be_bytes(), &message.encode_to_vec()].concat()
    }

    /// Also returns how many bytes were copied.
    fn read<'a>(form: Form, pieces: impl IntoIterator<Item = &'a [u8]>) -> (Verdict, usize) {
        let mut reader = StatusReader::new(form);
        let status = pieces.into_iter().find_map(|piece| reader.read(piece)).unwrap_or_else(|| reader.end());
        (verdict_on(status, true), reader.begun.len())
    }

    #[test]
    fn rows_are_not_copied() {
        let rows = ShowCollectionsResponse { collection_names: vec!["x".repeat(1 << 20)], ..Default::default() };
        for status in [None, Some(common::Status::default())] {
            let reply = framed(&ShowCollectionsResponse { status, ..rows.clone() });
            assert_eq!(read(grpc(StatusAt::Field(1)), reply.chunks(16 << 10)), (Verdict::OK, 0));
            let split = [&reply[..FRAME_HEADER], &reply[FRAME_HEADER..]];
            assert_eq!(read(grpc(StatusAt::Field(1)), split), (Verdict::OK, FRAME_HEADER + STEP_BYTES));
        }
        let json = format!(r#"{{"code":0,"data":"{}"}}"#, "x".repeat(1 << 20));
        assert_eq!(read(Form::Rest(StatusCode::OK), json.as_bytes().chunks(4096)), (Verdict::OK, 0));
    }

    #[test]
    fn the_rest_api_fails_in_its_body_or_by_its_status() {
        for (status, body, expected) in [
            (200, r#"{"code":0}"#, Outcome::Ok),
            (200, r#"{"code":200,"data":["a collection"]}"#, Outcome::Ok),
            (204, "", Outcome::Ok),
            (200, r#"{"code":200,"message":"partition not found"}"#, Outcome::Refused),
            (200, r#"{"code":2000,"message":"segcore error"}"#, Outcome::Error),
            (401, r#"{"code":1800,"message":"user hasn't authenticated"}"#, Outcome::Denied),
            (503, r#"{"code":2,"message":"no proxy"}"#, Outcome::Retry),
            (404, "404 page not found", Outcome::Refused),
        ] {
            for size in [1, 9, 100] {
                let form = Form::Rest(StatusCode::from_u16(status).unwrap());
                assert_eq!(read(form, body.as_bytes().chunks(size)).0.outcome, expected, "{body}");
            }
        }
    }

    proptest! {
        #[test]
        fn a_failure_is_found_however_the_reply_is_cut(detail in ".{0,300}", size in 1..400usize) {
            let status = Rejection::Internal { detail }.to_status();
            let expected = Verdict { outcome: Outcome::Error, reason: status.reason.clone() };
            let first = ShowCollectionsResponse { status: Some(status.clone()), ..Default::default() };
            let state = Some(ComponentInfo::default());
            let third = ComponentStates { state, status: Some(status.clone()), ..Default::default() };
            let places = [StatusAt::Whole, StatusAt::Field(1), StatusAt::Field(3)];
            for (at, reply) in places.into_iter().zip([framed(&status), framed(&first), framed(&third)]) {
                prop_assert_eq!(&read(grpc(at), reply.chunks(size)).0, &expected);
            }
        }

        #[test]
        fn any_endless_reply_is_copied_only_in_part(start in vec(any::<u8>(), 0..12), form in 0..3usize) {
            let form = [grpc(StatusAt::Whole), grpc(StatusAt::Field(1)), Form::Rest(StatusCode::BAD_GATEWAY)][form];
            let pieces = [&[0][..], &start].into_iter().chain(std::iter::repeat(&[0xff; 4096][..]));
            prop_assert!(read(form, pieces).1 <= FAILURE_BYTES_MAX + STEP_BYTES);
        }
    }
}
