//! Reads request and reply bodies within the node's memory budget, so that no number of callers can exhaust its memory.
//! Also keeps permits until a body has been sent.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use http::{HeaderMap, HeaderName, HeaderValue, Response, header, response};
use http_body::Frame;
use http_body_util::{BodyExt, Collected, Full, Limited};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};
use tonic::body::Body;
use tonic::{Code, Status};

use crate::cluster::retry;
use crate::limits;
use crate::rpc::fields::FRAME_HEADER;

const UNCHARGED_BYTES_MAX: usize = 16 << 10;
const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");

/// Builds the reply of a unary call from one message, which already has its header of five bytes.
pub fn grpc_reply(frame: Bytes) -> Response<Body> {
    let trailers = HeaderMap::from_iter([(GRPC_STATUS, HeaderValue::from_static("0"))]);
    let body = Full::new(frame).with_trailers(std::future::ready(Some(Ok(trailers))));
    let mut response = Response::new(Body::new(body));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}

/// A complete request and its share of the memory budget.
pub struct BufferedBody<'a> {
    pub bytes: Bytes,
    _room: SemaphorePermit<'a>,
}

/// The reason why a body was not read completely.
#[derive(Debug)]
pub enum BodyError {
    /// The memory budget is exhausted.
    NoRoom,
    Refused(Status),
}

/// Reads a complete request.
pub async fn keep(body: Body, budget: &Semaphore) -> Result<BufferedBody<'_>, BodyError> {
    keep_up_to(limits::MESSAGE_BYTES_MAX, body, budget).await
}

/// Reads a complete request whose message has at most `most` bytes.
pub async fn keep_up_to(most: usize, body: Body, budget: &Semaphore) -> Result<BufferedBody<'_>, BodyError> {
    match begin(|read| read.len() > most + FRAME_HEADER, body, budget).await? {
        (kept, None) => Ok(kept),
        (_, Some(_)) => {
            let refusal = format!("the request is larger than {most} bytes");
            Err(BodyError::Refused(Status::resource_exhausted(refusal)))
        }
    }
}

/// Reads a request until the part that has arrived is enough, and returns the unread rest. Every piece is charged to
/// `budget` before the next one is read.
pub async fn begin(
    is_enough: impl Fn(&[u8]) -> bool,
    mut body: Body,
    budget: &Semaphore,
) -> Result<(BufferedBody<'_>, Option<Body>), BodyError> {
    let mut bytes = BytesMut::new();
    let mut room = share(budget, 0)?;
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(unreadable)?;
        // gRPC does not use trailers in requests.
        let Ok(data) = frame.into_data() else { continue };
        room.merge(share(budget, data.len())?);
        // Copied, because a small piece may keep the whole read buffer of its connection in memory.
        bytes.extend_from_slice(&data);
        if is_enough(&bytes) {
            return Ok((BufferedBody { bytes: bytes.freeze(), _room: room }, Some(body)));
        }
    }
    Ok((BufferedBody { bytes: bytes.freeze(), _room: room }, None))
}

/// Keeps the verdict of a layer that has looked into the body. Other errors come from the connection.
fn unreadable(status: Status) -> BodyError {
    match status.code() {
        Code::InvalidArgument | Code::ResourceExhausted => BodyError::Refused(status),
        _ => BodyError::Refused(Status::invalid_argument("cannot read the request's body")),
    }
}

fn share(budget: &Semaphore, bytes: usize) -> Result<SemaphorePermit<'_>, BodyError> {
    budget.try_acquire_many(u32::try_from(bytes).unwrap_or(u32::MAX)).map_err(|_| BodyError::NoRoom)
}

/// Reads a complete reply, so that an interrupted one can be requested again instead of reaching the client.
pub async fn whole(response: Response<Body>) -> Result<Response<Body>, ()> {
    let (mut parts, collected) = collect(response).await?;
    if let Some(mark) = collected.trailers().and_then(|trailers| trailers.get(retry::MARK)) {
        parts.headers.insert(retry::MARK, mark.clone());
    }
    Ok(Response::from_parts(parts, Body::new(collected)))
}

async fn collect(response: Response<Body>) -> Result<(response::Parts, Collected<Bytes>), ()> {
    let (parts, body) = response.into_parts();
    let collected = Limited::new(body, limits::REPLY_BYTES_MAX + FRAME_HEADER).collect().await.map_err(|_| ())?;
    Ok((parts, collected))
}

/// Buffers a large reply and charges it to `budget` until it has been sent, because its reader may be arbitrarily slow.
pub async fn counted(response: Response<Body>, budget: &Arc<Semaphore>) -> Result<Response<Body>, BodyError> {
    let too_large = |()| BodyError::Refused(Status::internal("the reply is too large"));
    let (parts, collected) = collect(response).await.map_err(too_large)?;
    let trailers = collected.trailers().cloned();
    let data = collected.to_bytes();
    let share = budget.clone().try_acquire_many_owned(u32::try_from(data.len()).unwrap_or(u32::MAX));
    let share = share.map_err(|_| BodyError::NoRoom)?;
    let body = Full::new(data).with_trailers(std::future::ready(trailers.map(Ok)));
    Ok(Response::from_parts(parts, held(Body::new(body), share)))
}

/// Charges the large pieces of a reply to `budget` until they are freed. Without room, the reply ends with an error.
pub fn charged(body: Body, budget: Arc<Semaphore>) -> Body {
    Body::new(body.map_frame(move |frame| {
        let Some(data) = frame.data_ref().filter(|data| data.len() > UNCHARGED_BYTES_MAX) else { return frame };
        match budget.clone().try_acquire_many_owned(u32::try_from(data.len()).unwrap_or(u32::MAX)) {
            Ok(share) => Frame::data(Bytes::from_owner(ChargedBytes { data: data.clone(), _share: share })),
            Err(_) => {
                let mut trailers = HeaderMap::new();
                // This text is valid in a header.
                let _ =
                    Status::resource_exhausted("too many replies are unread on this node").add_header(&mut trailers);
                Frame::trailers(trailers)
            }
        }
    }))
}

struct ChargedBytes {
    data: Bytes,
    _share: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for ChargedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

/// Returns `body` so that it keeps `what` until its last piece was sent or its reader disconnected.
pub fn held(body: Body, what: impl Send + Unpin + 'static) -> Body {
    Body::new(GuardedBody { body, _what: what })
}

/// Extension of a reply: a permit that is released when the whole reply has been sent.
#[derive(Clone, Debug)]
pub struct HeldRoom {
    _permit: Arc<OwnedSemaphorePermit>,
}

impl HeldRoom {
    pub fn new(permit: OwnedSemaphorePermit) -> Self {
        HeldRoom { _permit: Arc::new(permit) }
    }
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
