//! Charges a connection for the memory that hyper holds on its behalf: buffers, calls and their headers, unread request
//! data and unsent replies. The fixed sizes are upper estimates.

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
use crate::budget::{CallGuard, MemoryAccount, MemoryCharge};

/// The task of a connection.
const TASK_BYTES: usize = 8 << 10;
/// A TLS handshake buffers a message of up to 64 KiB.
const HANDSHAKE_BYTES: usize = 80 << 10;
/// A call's task and tonic's buffer, which the first reply chunk keeps alive.
const CALL_BYTES: usize = 12 << 10;
/// Overhead of a header map entry or a queued reply chunk.
const ENTRY_BYTES: usize = 256;
/// A finished call whose headers wait for the socket.
const QUEUED_CALL_BYTES: usize = 4 << 10;

pub(super) struct ConnectionMeter {
    pub account: Arc<MemoryAccount>,
    charge: MemoryCharge,
    /// The size of the largest read buffer so far.
    buffer_len: AtomicUsize,
    /// Bytes read since the last call began. A call's URI path pins the read buffer that it arrived in.
    since_last_call: AtomicUsize,
    /// The number of open request bodies, and their received but unconsumed bytes.
    open_bodies: AtomicUsize,
    unread: AtomicIsize,
    /// Calls that have finished since the last flush.
    unflushed: AtomicUsize,
    has_had_call: AtomicBool,
}

impl ConnectionMeter {
    pub fn new(account: Arc<MemoryAccount>) -> Arc<Self> {
        Arc::new(ConnectionMeter {
            charge: MemoryCharge::new(&account, TASK_BYTES),
            account,
            buffer_len: AtomicUsize::new(0),
            since_last_call: AtomicUsize::new(0),
            open_bodies: AtomicUsize::new(0),
            unread: AtomicIsize::new(0),
            unflushed: AtomicUsize::new(0),
            has_had_call: AtomicBool::new(false),
        })
    }

    pub fn charge_handshake(&self) -> MemoryCharge {
        MemoryCharge::new(&self.account, HANDSHAKE_BYTES)
    }

    pub fn record_buffer(&self, len: usize) {
        self.buffer_len.store(self.buffer_len.load(Relaxed).max(len), Relaxed);
    }

    /// `data` of the `bytes` are body data. Anonymous callers pay for all, because a tiny frame pins its whole buffer.
    pub fn record_read(&self, bytes: usize, data: usize) {
        self.since_last_call.store(self.since_last_call.load(Relaxed).saturating_add(bytes), Relaxed);
        self.unread.fetch_add(if self.account.group().is_anonymous() { bytes } else { data }.cast_signed(), Relaxed);
    }

    pub fn record_flush(&self) {
        self.unflushed.store(0, Relaxed);
    }

    pub fn has_had_call(&self) -> bool {
        self.has_had_call.load(Relaxed)
    }

    /// Must be called after each poll of the connection, when all received calls have started.
    pub fn update_charge(&self) {
        if self.open_bodies.load(Relaxed) == 0 {
            self.unread.store(0, Relaxed);
        }
        // A rejected call's data is never consumed, so the count can be too high while another body is open.
        let limit = if self.account.group().is_anonymous() { isize::MAX } else { WINDOW_BYTES as isize };
        let unread = self.unread.load(Relaxed).clamp(0, limit).unsigned_abs();
        let queued = self.unflushed.load(Relaxed).min(STREAMS_MAX as usize) * QUEUED_CALL_BYTES;
        self.charge.set(TASK_BYTES + self.buffer_len.load(Relaxed) + unread + queued);
    }

    pub fn begin_call(self: &Arc<Self>, mut request: Request<Incoming>) -> (Request<Body>, MeteredCall) {
        self.has_had_call.store(true, Relaxed);
        let headers = request.headers().iter().map(|(name, value)| ENTRY_BYTES + name.as_str().len() + value.len());
        let pinned = self.since_last_call.swap(0, Relaxed).min(self.buffer_len.load(Relaxed));
        let charge = MemoryCharge::new(&self.account, CALL_BYTES + headers.sum::<usize>() + pinned);
        request.extensions_mut().insert(self.account.clone());
        self.open_bodies.fetch_add(1, Relaxed);
        let request = request.map(|body| Body::new(MeteredRequest { body, meter: self.clone() }));
        (request, MeteredCall { meter: self.clone(), _charge: charge, _activity: CallGuard::new(&self.account) })
    }
}

struct MeteredRequest {
    body: Incoming,
    meter: Arc<ConnectionMeter>,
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
        self.meter.open_bodies.fetch_sub(1, Relaxed);
    }
}

/// Charges a call until hyper has taken the last chunk of its reply.
pub(super) struct MeteredCall {
    meter: Arc<ConnectionMeter>,
    _charge: MemoryCharge,
    _activity: CallGuard,
}

impl MeteredCall {
    pub fn wrap_response(self, mut response: Response<Body>) -> Response<MeteredReply> {
        let kind = response.headers().get(header::CONTENT_TYPE);
        let is_grpc = kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"));
        if is_grpc {
            // An over-budget reply is replaced by a status, which would contradict the content length.
            response.headers_mut().remove(header::CONTENT_LENGTH);
        }
        response.map(|body| MeteredReply {
            body,
            call: self,
            is_grpc,
            has_started: false,
            largest_chunk: 0,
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
    has_started: bool,
    largest_chunk: usize,
    buffer: Option<MemoryCharge>,
}

impl MeteredReply {
    /// While a stream waits for its next message, tonic keeps the buffer of its largest one.
    fn charge_buffer(&mut self) {
        if self.largest_chunk > CALL_BYTES {
            self.buffer.get_or_insert_with(|| MemoryCharge::new(&self.call.meter.account, 0)).set(self.largest_chunk);
        }
    }

    /// Only the first chunk can be rejected, which is all of a unary reply. A started stream always continues.
    fn charge(&mut self, bytes: Bytes) -> Result<Frame<ChargedBytes>, Status> {
        let account = &self.call.meter.account;
        let is_first = !std::mem::replace(&mut self.has_started, true);
        if is_first && !account.fits_reply(bytes.len()) {
            let error = Status::resource_exhausted("too many bytes of replies for the memory of this node");
            let mut trailers = HeaderMap::new();
            error.add_header(&mut trailers)?;
            return if self.is_grpc { Ok(Frame::trailers(trailers)) } else { Err(error) };
        }
        self.largest_chunk = self.largest_chunk.max(bytes.len());
        let charge = MemoryCharge::new(account, bytes.len() + if is_first { CALL_BYTES } else { ENTRY_BYTES });
        Ok(Frame::data(ChargedBytes { bytes, _charge: charge, _activity: CallGuard::new(account) }))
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

/// A reply chunk that stays charged until hyper has written and dropped it.
pub(super) struct ChargedBytes {
    bytes: Bytes,
    _charge: MemoryCharge,
    _activity: CallGuard,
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
