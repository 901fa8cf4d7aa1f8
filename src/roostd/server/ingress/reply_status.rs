//! Extracts the Milvus status from the first bytes of a reply as it streams by, for the metrics and the audit log. A
//! success is recognized in place, so result rows are neither buffered nor copied.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::{HeaderMap, Response, StatusCode};
use http_body::{Body as HttpBody, Frame, SizeHint};
use prost::Message;
use prost::encoding::{WireType, decode_key, decode_varint};
use roost_cluster::rpc::fields::{self, FRAME_HEADER_LEN};
use roost_state_machine::pb::common;
use tonic::Status;
use tonic::body::Body;

use super::methods::StatusLocation;

/// A failure is little more than a status, so a reply that needs more bytes is a success.
const FAILURE_BYTES_MAX: usize = 64 << 10;
/// Bytes to copy at a time when a status spans several chunks.
const STEP_BYTES: usize = 256;
/// The fields `error_code` and `code` of a status.
const CODE_FIELDS: [u32; 2] = [1, 3];

const REST_PREFIX: &[u8] = br#"{"code":"#;
/// Code 200 means success in REST v1, but "partition not found" in v2, where a message follows it.
const REST_FAILURE_200: &[u8] = br#"200,"message""#;

#[derive(Clone, Copy)]
pub(super) enum ReplyFormat {
    Grpc(StatusLocation),
    Rest(StatusCode),
}

/// The outcome that a reply reports.
#[derive(Debug)]
pub(super) enum ReplyStatus {
    Success,
    Milvus(common::Status),
    Grpc(Status),
    /// The HTTP status and the start of the body.
    Rest(StatusCode, Vec<u8>),
    /// The body failed mid-stream.
    Aborted(Status),
}

impl ReplyStatus {
    /// Reads gRPC's failure from headers or trailers.
    pub fn from_grpc_error(headers: &HeaderMap) -> Option<Self> {
        (grpc_code(headers) != 0).then(|| Status::from_header_map(headers))?.map(ReplyStatus::Grpc)
    }
}

pub(super) trait ReplyObserver: Send + Unpin + 'static {
    fn on_status(&mut self, status: ReplyStatus);

    fn on_data(&mut self, _chunk: &[u8]) {}
}

impl<F: FnMut(ReplyStatus) + Send + Unpin + 'static> ReplyObserver for F {
    fn on_status(&mut self, status: ReplyStatus) {
        self(status);
    }
}

/// Wraps a body to report its status to `observer`, and to report again if the body fails later. The observer is
/// dropped before the caller sees the end. Without a format, only the gRPC status is used.
pub(super) fn observe(body: Body, format: Option<ReplyFormat>, observer: impl ReplyObserver) -> Body {
    let mut observed =
        ObservedBody { body, observer: Some(observer), reader: format.map(StatusReader::new), has_reported: false };
    if observed.body.is_end_stream() {
        observed.end(None);
    }
    Body::new(observed)
}

struct ObservedBody<O> {
    body: Body,
    observer: Option<O>,
    reader: Option<StatusReader>,
    has_reported: bool,
}

impl<O: ReplyObserver> ObservedBody<O> {
    fn on_frame(&mut self, frame: &Frame<Bytes>) {
        if let Some((observer, data)) = self.observer.as_mut().zip(frame.data_ref()) {
            observer.on_data(data);
        }
        if !self.has_reported
            && let Some(data) = frame.data_ref()
            && let Some(status) = self.reader.as_mut().and_then(|reader| reader.read(data))
            && let Some(observer) = &mut self.observer
        {
            observer.on_status(status);
            self.has_reported = true;
        }
        if frame.is_trailers() || self.body.is_end_stream() {
            self.end(frame.trailers_ref().and_then(ReplyStatus::from_grpc_error));
        }
    }

    fn end(&mut self, failure: Option<ReplyStatus>) {
        let Some(mut observer) = self.observer.take() else { return };
        match failure {
            Some(failure) => observer.on_status(failure),
            None if self.has_reported => {}
            None => observer.on_status(self.reader.as_ref().map_or(ReplyStatus::Success, StatusReader::end)),
        }
    }
}

impl<O: ReplyObserver> HttpBody for ObservedBody<O> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let polled = ready!(Pin::new(&mut self.body).poll_frame(context));
        match &polled {
            Some(Ok(frame)) => self.on_frame(frame),
            Some(Err(error)) => self.end(Some(ReplyStatus::Aborted(error.clone()))),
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
    format: ReplyFormat,
    /// The start of the reply, buffered only if the first chunk was inconclusive.
    prefix: Vec<u8>,
}

impl StatusReader {
    fn new(format: ReplyFormat) -> Self {
        StatusReader { format, prefix: Vec::new() }
    }

    /// Returns `None` while more of the reply is needed.
    fn read(&mut self, chunk: &[u8]) -> Option<ReplyStatus> {
        if self.prefix.is_empty()
            && let Some(status) = self.try_parse(chunk)
        {
            return Some(status);
        }
        chunk.chunks(STEP_BYTES).find_map(|step| {
            self.prefix.extend_from_slice(step);
            self.try_parse(&self.prefix).or_else(|| (self.prefix.len() > FAILURE_BYTES_MAX).then(|| self.end()))
        })
    }

    /// Returns the final status once no more bytes will be read.
    fn end(&self) -> ReplyStatus {
        match self.format {
            ReplyFormat::Rest(status) if !is_rest_success(status, &self.prefix) => {
                ReplyStatus::Rest(status, self.prefix.clone())
            }
            _ => ReplyStatus::Success,
        }
    }

    fn try_parse(&self, prefix: &[u8]) -> Option<ReplyStatus> {
        match self.format {
            ReplyFormat::Grpc(location) => Some(decode_status(find_status(location, prefix)?)),
            ReplyFormat::Rest(status) => {
                let is_enough = prefix.len() >= REST_PREFIX.len() + REST_FAILURE_200.len();
                (is_enough && is_rest_success(status, prefix)).then_some(ReplyStatus::Success)
            }
        }
    }
}

/// Returns `None` if more bytes are needed, and an empty status if the reply has none that can be read.
fn find_status(location: StatusLocation, prefix: &[u8]) -> Option<&[u8]> {
    let ([compressed, length @ ..], rest) = prefix.split_first_chunk::<FRAME_HEADER_LEN>()?;
    let length = u32::from_be_bytes(*length) as usize;
    if *compressed != 0 {
        return Some(&[]);
    }
    let StatusLocation::Field(number) = location else { return rest.get(..length) };
    // Encoders write fields in the order of their numbers, and most replies begin with their status.
    let mut cursor = rest;
    match decode_key(&mut cursor) {
        Ok((field, WireType::LengthDelimited)) if field == number => {
            let length = usize::try_from(decode_varint(&mut cursor).ok()?).ok()?;
            cursor.get(..length)
        }
        Ok(_) if length > FAILURE_BYTES_MAX => Some(&[]),
        _ => Some(fields::field(rest.get(..length)?, number).unwrap_or_default()),
    }
}

fn decode_status(status: &[u8]) -> ReplyStatus {
    if CODE_FIELDS.iter().all(|field| fields::integer(status, *field) == Ok(0)) {
        return ReplyStatus::Success;
    }
    common::Status::decode(status).map_or(ReplyStatus::Success, ReplyStatus::Milvus)
}

fn is_rest_success(status: StatusCode, prefix: &[u8]) -> bool {
    let is_success = |code: &[u8]| match code {
        [b'0', b',' | b'}', ..] => true,
        [b'2', b'0', b'0', b',' | b'}', ..] => !code.starts_with(REST_FAILURE_200),
        _ => false,
    };
    !status.is_client_error() && !status.is_server_error() && prefix.strip_prefix(REST_PREFIX).is_none_or(is_success)
}

/// Returns the gRPC code of a reply that failed before its first message, or 0.
pub(super) fn grpc_code(headers: &HeaderMap) -> i32 {
    headers.get("grpc-status").and_then(|value| value.to_str().ok()?.parse().ok()).unwrap_or(0)
}

pub(super) fn empty_response(status: StatusCode) -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = status;
    response
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use roost_state_machine::error::Rejection;
    use roost_state_machine::pb::milvus::{ComponentInfo, ComponentStates, ShowCollectionsResponse};

    use super::*;
    use crate::monitor::calls::{CallOutcome, RecordedResult};
    use crate::server::ingress::recording::classify_status;

    fn grpc(location: StatusLocation) -> ReplyFormat {
        ReplyFormat::Grpc(location)
    }

    fn frame(message: &impl Message) -> Vec<u8> {
        [&[0][..], &(message.encoded_len() as u32).to_be_bytes(), &message.encode_to_vec()].concat()
    }

    /// Also returns how many bytes were copied.
    fn read<'a>(format: ReplyFormat, chunks: impl IntoIterator<Item = &'a [u8]>) -> (RecordedResult, usize) {
        let mut reader = StatusReader::new(format);
        let status = chunks.into_iter().find_map(|chunk| reader.read(chunk)).unwrap_or_else(|| reader.end());
        (classify_status(status, true), reader.prefix.len())
    }

    #[test]
    fn rows_are_not_copied() {
        let rows = ShowCollectionsResponse { collection_names: vec!["x".repeat(1 << 20)], ..Default::default() };
        for status in [None, Some(common::Status::default())] {
            let reply = frame(&ShowCollectionsResponse { status, ..rows.clone() });
            assert_eq!(read(grpc(StatusLocation::Field(1)), reply.chunks(16 << 10)), (RecordedResult::OK, 0));
            let split = [&reply[..FRAME_HEADER_LEN], &reply[FRAME_HEADER_LEN..]];
            assert_eq!(
                read(grpc(StatusLocation::Field(1)), split),
                (RecordedResult::OK, FRAME_HEADER_LEN + STEP_BYTES)
            );
        }
        let json = format!(r#"{{"code":0,"data":"{}"}}"#, "x".repeat(1 << 20));
        assert_eq!(read(ReplyFormat::Rest(StatusCode::OK), json.as_bytes().chunks(4096)), (RecordedResult::OK, 0));
    }

    #[test]
    fn the_rest_api_fails_in_its_body_or_by_its_status() {
        for (status, body, expected) in [
            (200, r#"{"code":0}"#, CallOutcome::Ok),
            (200, r#"{"code":200,"data":["a collection"]}"#, CallOutcome::Ok),
            (204, "", CallOutcome::Ok),
            (200, r#"{"code":200,"message":"partition not found"}"#, CallOutcome::Refused),
            (200, r#"{"code":2000,"message":"segcore error"}"#, CallOutcome::Error),
            (401, r#"{"code":1800,"message":"user hasn't authenticated"}"#, CallOutcome::Denied),
            (503, r#"{"code":2,"message":"no proxy"}"#, CallOutcome::Retry),
            (404, "404 page not found", CallOutcome::Refused),
        ] {
            for size in [1, 9, 100] {
                let format = ReplyFormat::Rest(StatusCode::from_u16(status).unwrap());
                assert_eq!(read(format, body.as_bytes().chunks(size)).0.outcome, expected, "{body}");
            }
        }
    }

    proptest! {
        #[test]
        fn a_failure_is_found_however_the_reply_is_cut(detail in ".{0,300}", size in 1..400usize) {
            let status = Rejection::Internal { detail }.to_status();
            let expected = RecordedResult { outcome: CallOutcome::Error, reason: status.reason.clone() };
            let first = ShowCollectionsResponse { status: Some(status.clone()), ..Default::default() };
            let state = Some(ComponentInfo::default());
            let third = ComponentStates { state, status: Some(status.clone()), ..Default::default() };
            let locations = [StatusLocation::Whole, StatusLocation::Field(1), StatusLocation::Field(3)];
            for (location, reply) in locations.into_iter().zip([frame(&status), frame(&first), frame(&third)]) {
                prop_assert_eq!(&read(grpc(location), reply.chunks(size)).0, &expected);
            }
        }

        #[test]
        fn any_endless_reply_is_copied_only_in_part(start in vec(any::<u8>(), 0..12), format in 0..3usize) {
            let rest = ReplyFormat::Rest(StatusCode::BAD_GATEWAY);
            let format = [grpc(StatusLocation::Whole), grpc(StatusLocation::Field(1)), rest][format];
            let chunks = [&[0][..], &start].into_iter().chain(std::iter::repeat(&[0xff; 4096][..]));
            prop_assert!(read(format, chunks).1 <= FAILURE_BYTES_MAX + STEP_BYTES);
        }
    }
}
