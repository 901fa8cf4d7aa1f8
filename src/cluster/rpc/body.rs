//! Helpers for response bodies: building, buffering, and holding a guard until a body has been sent.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Response, header};
use http_body::Frame;
use http_body_util::{BodyExt, Full, Limited};
use roost_state_machine::limits;
use tonic::Status;
use tonic::body::Body;

use crate::retry;
use crate::rpc::fields::FRAME_HEADER_LEN;

const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");

/// Builds a unary response from one message that already has its five-byte gRPC frame header.
pub fn grpc_reply(frame: Bytes) -> Response<Body> {
    let trailers = HeaderMap::from_iter([(GRPC_STATUS, HeaderValue::from_static("0"))]);
    let body = Full::new(frame).with_trailers(std::future::ready(Some(Ok(trailers))));
    let mut response = Response::new(Body::new(body));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}

/// Buffers a complete reply, so that an interrupted one can be retried instead of reaching the client. The reply
/// becomes a single chunk, whose full size counts against its caller's memory budget until it is sent.
pub async fn buffer_reply(response: Response<Body>) -> Option<Response<Body>> {
    let (mut parts, body) = response.into_parts();
    let collected = Limited::new(body, limits::REPLY_BYTES_MAX + FRAME_HEADER_LEN).collect().await.ok()?;
    let trailers = collected.trailers().cloned();
    if let Some(hint) = trailers.as_ref().and_then(|trailers| trailers.get(retry::HINT_KEY)) {
        parts.headers.insert(retry::HINT_KEY, hint.clone());
    }
    let data = collected.to_bytes();
    parts.extensions.insert(ReplyLength(data.len()));
    let body = Full::new(data).with_trailers(std::future::ready(trailers.map(Ok)));
    Some(Response::from_parts(parts, Body::new(body)))
}

/// The body size, which [`buffer_reply`] attaches as a response extension.
#[derive(Clone, Copy, Debug)]
pub struct ReplyLength(pub usize);

/// Wraps `body` so that it holds `guard` until its last frame was sent or its reader disconnected.
pub fn with_guard(body: Body, guard: impl Send + Unpin + 'static) -> Body {
    Body::new(GuardedBody { body, _guard: guard })
}

struct GuardedBody<T> {
    body: Body,
    _guard: T,
}

impl<T: Unpin> http_body::Body for GuardedBody<T> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}
