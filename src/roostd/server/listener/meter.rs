//! Charges a connection for what hyper holds on its behalf: buffers, calls with their headers, requests that nobody
//! has read yet, and replies that the caller has not read. The fixed sizes are estimates from above.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicIsize, AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use http::{HeaderMap, Request, Response, header};
use http_body::{Body as HttpBody, Frame, SizeHint};
use hyper::body::Incoming;
use tonic::Status;
use tonic::body::Body;

use super::http::{STREAMS_MAX, WINDOW_BYTES};
use crate::budget::{Account, Activity, Charge};

/// The task of a connection.
const TASK_BYTES: usize = 8 << 10;
/// A handshake keeps a message of up to 64 KiB.
const HANDSHAKE_BYTES: usize = 80 << 10;
/// A call's task and tonic's buffer, which the first piece of its reply keeps alive.
const CALL_BYTES: usize = 12 << 10;
/// The place of a header in its map, and of a piece of a reply in its queue.
const ENTRY_BYTES: usize = 256;
/// A finished call whose headers wait for the socket.
const QUEUED_CALL_BYTES: usize = 4 << 10;

pub(super) struct Meter {
    pub account: Arc<Account>,
    charge: Charge,
    /// The largest buffer into which the connection has read.
    buffer: AtomicUsize,
    /// Bytes since the last call began. The path of a call keeps the buffer in which it has arrived.
    since_call: AtomicUsize,
    /// Bodies of requests that are open, and their bytes that have arrived and were not taken.
    bodies: AtomicUsize,
    unread: AtomicIsize,
    /// Calls that have ended since the socket last took everything.
    unflushed: AtomicUsize,
    has_had_call: AtomicBool,
}

impl Meter {
    pub fn new(account: Arc<Account>) -> Arc<Self> {
        Arc::new(Meter {
            charge: Charge::new(&account, TASK_BYTES),
            account,
            buffer: AtomicUsize::new(0),
            since_call: AtomicUsize::new(0),
            bodies: AtomicUsize::new(0),
            unread: AtomicIsize::new(0),
            unflushed: AtomicUsize::new(0),
            has_had_call: AtomicBool::new(false),
        })
    }

    pub fn handshake(&self) -> Charge {
        Charge::new(&self.account, HANDSHAKE_BYTES)
    }

    pub fn offered(&self, buffer: usize) {
        self.buffer.store(self.buffer.load(Relaxed).max(buffer), Relaxed);
    }

    /// All bytes of a stranger count as data, because a tiny piece of data keeps the bytes around it in memory.
    pub fn received(&self, bytes: usize, data: usize) {
        self.since_call.store(self.since_call.load(Relaxed).saturating_add(bytes), Relaxed);
        self.unread.fetch_add(if self.account.group().is_strangers() { bytes } else { data }.cast_signed(), Relaxed);
    }

    pub fn flushed(&self) {
        self.unflushed.store(0, Relaxed);
    }

    pub fn has_had_call(&self) -> bool {
        self.has_had_call.load(Relaxed)
    }

    /// Updates the connection's charge. Belongs after each poll, when every call that has arrived has begun.
    pub fn settle(&self) {
        if self.bodies.load(Relaxed) == 0 {
            self.unread.store(0, Relaxed);
        }
        // Nobody takes the data of a refused call, so the count can be too high while another body is open.
        let most = if self.account.group().is_strangers() { isize::MAX } else { WINDOW_BYTES as isize };
        let unread = self.unread.load(Relaxed).clamp(0, most).unsigned_abs();
        let queued = self.unflushed.load(Relaxed).min(STREAMS_MAX as usize) * QUEUED_CALL_BYTES;
        self.charge.set(TASK_BYTES + self.buffer.load(Relaxed) + unread + queued);
    }

    pub fn begin_call(self: &Arc<Self>, mut request: Request<Incoming>) -> (Request<Body>, MeteredCall) {
        self.has_had_call.store(true, Relaxed);
        let headers = request.headers().iter().map(|(name, value)| ENTRY_BYTES + name.as_str().len() + value.len());
        let kept = self.since_call.swap(0, Relaxed).min(self.buffer.load(Relaxed));
        let charge = Charge::new(&self.account, CALL_BYTES + headers.sum::<usize>() + kept);
        request.extensions_mut().insert(self.account.clone());
        self.bodies.fetch_add(1, Relaxed);
        let request = request.map(|body| Body::new(MeteredRequest { body, meter: self.clone() }));
        (request, MeteredCall { meter: self.clone(), _charge: charge, _activity: Activity::call(&self.account) })
    }
}

struct MeteredRequest {
    body: Incoming,
    meter: Arc<Meter>,
}

impl HttpBody for MeteredRequest {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        if let Some(data) = frame.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref()) {
            self.meter.unread.fetch_sub(data.len().cast_signed(), Relaxed);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for MeteredRequest {
    fn drop(&mut self) {
        self.meter.bodies.fetch_sub(1, Relaxed);
    }
}

/// A call, until hyper has the last piece of its reply.
pub(super) struct MeteredCall {
    meter: Arc<Meter>,
    _charge: Charge,
    _activity: Activity,
}

impl MeteredCall {
    pub fn answer(self, mut response: Response<Body>) -> Response<MeteredReply> {
        let kind = response.headers().get(header::CONTENT_TYPE);
        let is_grpc = kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"));
        if is_grpc {
            // A refusal sends a status in place of the message, which would contradict an announced length.
            response.headers_mut().remove(header::CONTENT_LENGTH);
        }
        response.map(|body| MeteredReply {
            body,
            call: self,
            is_grpc,
            has_begun: false,
            largest_piece: 0,
            buffer: None,
        })
    }
}

impl Drop for MeteredCall {
    fn drop(&mut self) {
        self.meter.unflushed.fetch_add(1, Relaxed);
    }
}

pub(super) struct MeteredReply {
    body: Body,
    call: MeteredCall,
    is_grpc: bool,
    has_begun: bool,
    largest_piece: usize,
    buffer: Option<Charge>,
}

impl MeteredReply {
    /// While a stream waits for its next message, tonic keeps the buffer of its largest one.
    fn charge_buffer(&mut self) {
        if self.largest_piece > CALL_BYTES {
            self.buffer.get_or_insert_with(|| Charge::new(&self.call.meter.account, 0)).set(self.largest_piece);
        }
    }

    /// A unary reply is one piece. A stream that has begun is not refused.
    fn charge(&mut self, bytes: Bytes) -> Result<Frame<ChargedBytes>, Status> {
        let (account, is_first) = (&self.call.meter.account, !std::mem::replace(&mut self.has_begun, true));
        if is_first && !account.has_room_for_reply(bytes.len()) {
            let refusal = Status::resource_exhausted("too many bytes of replies for the memory of this node");
            let mut trailers = HeaderMap::new();
            refusal.add_header(&mut trailers)?;
            return if self.is_grpc { Ok(Frame::trailers(trailers)) } else { Err(refusal) };
        }
        self.largest_piece = self.largest_piece.max(bytes.len());
        let charge = Charge::new(account, bytes.len() + if is_first { CALL_BYTES } else { ENTRY_BYTES });
        Ok(Frame::data(ChargedBytes { bytes, _charge: charge, _activity: Activity::call(account) }))
    }
}

impl HttpBody for MeteredReply {
    type Data = ChargedBytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<ChargedBytes>, Status>>> {
        let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context) else {
            self.charge_buffer();
            return Poll::Pending;
        };
        Poll::Ready(frame.map(|frame| match frame?.into_data() {
            Ok(bytes) => self.charge(bytes),
            Err(other) => Ok(Frame::trailers(other.into_trailers().unwrap_or_default())),
        }))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        if self.is_grpc { SizeHint::default() } else { self.body.size_hint() }
    }
}

/// A piece of a reply. hyper drops it when it is written.
pub(super) struct ChargedBytes {
    bytes: Bytes,
    _charge: Charge,
    _activity: Activity,
}

impl Buf for ChargedBytes {
    fn remaining(&self) -> usize {
        self.bytes.remaining()
    }

    fn chunk(&self) -> &[u8] {
        self.bytes.chunk()
    }

    fn advance(&mut self, count: usize) {
        self.bytes.advance(count);
    }
}
