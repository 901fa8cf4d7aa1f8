//! Builds and buffers the bodies of replies, and keeps permits until a body has been sent.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Response, header};
use http_body::Frame;
use http_body_util::{BodyExt, Full, Limited};
use tonic::Status;
use tonic::body::Body;

use crate::cluster::retry;
use crate::limits;
use crate::rpc::fields::FRAME_HEADER;

const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");

/// Builds the reply of a unary call from one message, which already has its header of five bytes.
pub fn grpc_reply(frame: Bytes) -> Response<Body> {
    let trailers = HeaderMap::from_iter([(GRPC_STATUS, HeaderValue::from_static("0"))]);
    let body = Full::new(frame).with_trailers(std::future::ready(Some(Ok(trailers))));
    let mut response = Response::new(Body::new(body));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}

/// Reads a complete reply, so that an interrupted one can be requested again instead of reaching the client. The reply
/// is then one piece, whose whole size counts for its caller until it is sent.
pub async fn whole(response: Response<Body>) -> Result<Response<Body>, ()> {
    let (mut parts, body) = response.into_parts();
    let collected = Limited::new(body, limits::REPLY_BYTES_MAX + FRAME_HEADER).collect().await.map_err(|_| ())?;
    let trailers = collected.trailers().cloned();
    if let Some(mark) = trailers.as_ref().and_then(|trailers| trailers.get(retry::MARK)) {
        parts.headers.insert(retry::MARK, mark.clone());
    }
    let data = collected.to_bytes();
    parts.extensions.insert(ReplyLength(data.len()));
    let body = Full::new(data).with_trailers(std::future::ready(trailers.map(Ok)));
    Ok(Response::from_parts(parts, Body::new(body)))
}

/// Extension of a reply that was read [`whole`].
#[derive(Clone, Copy, Debug)]
pub struct ReplyLength(pub usize);

/// Returns `body` so that it keeps `what` until its last piece was sent or its reader disconnected.
pub fn held(body: Body, what: impl Send + Unpin + 'static) -> Body {
    Body::new(GuardedBody { body, _what: what })
}

struct GuardedBody<T> {
    body: Body,
    _what: T,
}

impl<T: Unpin> http_body::Body for GuardedBody<T> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}
