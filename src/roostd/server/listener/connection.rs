//! Wraps a connection's byte stream to count its traffic and charge its memory.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use roost_cluster::rpc::coalesce::WriteCoalescer;
use roost_platform::tls::{self, PlainConnectionGuard};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::meter::ConnectionMeter;
use super::{ConnectionSettings, ListenerPort, TrafficCounters};
use crate::budget::{CallerGroup, MemoryCharge};
use crate::server::url_authority::AuthorityRewriter;

/// Per-connection memory of hyper and rustls, excluding the read buffer.
const HTTP_BYTES: usize = 32 << 10;
const TLS_BYTES: usize = 32 << 10;

const PREFACE_BYTES: usize = 24;
const DATA_FRAME: u8 = 0;

pub(super) struct Connection {
    stream: tls::MaybeTlsStream,
    /// Set on the client listener, where callers may send a URL as `:authority`.
    rewriter: Option<AuthorityRewriter>,
    /// Sends the replies that are ready at the same time in one write.
    coalescer: Option<WriteCoalescer>,
    frames: DataFrameCounter,
    meter: Arc<ConnectionMeter>,
    traffic: TrafficCounters,
    _plain: Option<PlainConnectionGuard>,
    _charge: MemoryCharge,
}

impl Connection {
    pub fn new(settings: &ConnectionSettings, stream: tls::MaybeTlsStream, meter: &Arc<ConnectionMeter>) -> Self {
        let bytes = if matches!(stream, tls::MaybeTlsStream::Tls(_)) { HTTP_BYTES + TLS_BYTES } else { HTTP_BYTES };
        Connection {
            _plain: settings.acceptor.as_ref().and_then(|acceptor| acceptor.count_if_plain(&stream)),
            _charge: MemoryCharge::new(&meter.account, bytes),
            stream,
            rewriter: (settings.port == ListenerPort::Client).then(AuthorityRewriter::default),
            coalescer: matches!(settings.port, ListenerPort::Client | ListenerPort::Internal)
                .then(WriteCoalescer::default),
            frames: DataFrameCounter::default(),
            meter: meter.clone(),
            traffic: settings.traffic.clone(),
        }
    }

    fn count_sent(&self, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if let Poll::Ready(Ok(bytes)) = written {
            self.traffic.sent.inc_by(bytes as u64);
        }
        written
    }
}

/// Parses HTTP/2 frame headers to count the received request body bytes. The count is meaningless for other protocols,
/// which do not read bodies ahead.
pub(super) struct DataFrameCounter {
    header: [u8; 9],
    header_len: usize,
    /// The bytes left in the current frame, and whether it is a DATA frame.
    remaining: usize,
    is_data: bool,
}

impl Default for DataFrameCounter {
    fn default() -> Self {
        DataFrameCounter { header: [0; 9], header_len: 0, remaining: PREFACE_BYTES, is_data: false }
    }
}

impl DataFrameCounter {
    pub fn count(&mut self, mut bytes: &[u8]) -> usize {
        let mut data = 0;
        loop {
            let skipped = self.remaining.min(bytes.len());
            self.remaining -= skipped;
            bytes = &bytes[skipped..];
            data += if self.is_data { skipped } else { 0 };
            let (prefix, rest) = bytes.split_at(bytes.len().min(self.header.len() - self.header_len));
            self.header[self.header_len..][..prefix.len()].copy_from_slice(prefix);
            self.header_len += prefix.len();
            bytes = rest;
            if self.header_len < self.header.len() {
                return data;
            }
            let [high, middle, low, kind, ..] = self.header;
            self.header_len = 0;
            self.remaining = u32::from_be_bytes([0, high, middle, low]) as usize;
            self.is_data = kind == DATA_FRAME;
        }
    }
}

impl AsyncRead for Connection {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Connection { stream, rewriter, frames, meter, traffic, .. } = self.get_mut();
        if meter.account.group() == CallerGroup::Evicted {
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::ConnectionAborted, "the caller holds too much")));
        }
        let old_len = buffer.filled().len();
        meter.record_buffer(buffer.remaining());
        ready!(match rewriter {
            Some(rewriter) => rewriter.poll_read(stream, context, buffer),
            None => Pin::new(stream).poll_read(context, buffer),
        })?;
        let received = &buffer.filled()[old_len..];
        traffic.received.inc_by(received.len() as u64);
        meter.record_read(received.len(), frames.count(received));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let Connection { stream, coalescer, .. } = &mut *self;
        let written = match coalescer {
            Some(coalescer) => coalescer.poll_write(stream, context, bytes),
            None => Pin::new(stream).poll_write(context, bytes),
        };
        self.count_sent(written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context).map_ok(|()| self.meter.record_flush())
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let Connection { stream, coalescer, .. } = &mut *self;
        let written = match coalescer {
            Some(coalescer) => coalescer.poll_write_vectored(stream, context, slices),
            None => Pin::new(stream).poll_write_vectored(context, slices),
        };
        self.count_sent(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored() && self.coalescer.as_ref().is_none_or(WriteCoalescer::is_write_vectored)
    }
}
