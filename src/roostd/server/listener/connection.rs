//! The bytes of one connection, which are counted on their way.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use roost_core::rpc::gather::Gather;
use roost_core::tls::{self, PlainCount};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::meter::Meter;
use super::{ConnectionSettings, Port, TrafficCounters};
use crate::budget::{Charge, Group};
use crate::server::authority::Authorities;

/// What hyper and rustls keep for a connection, beside the buffer for reads.
const HTTP_BYTES: usize = 32 << 10;
const TLS_BYTES: usize = 32 << 10;

const PREFACE_BYTES: usize = 24;
const DATA: u8 = 0;

pub(super) struct Connection {
    stream: tls::Stream,
    /// Where callers may name this server by a URL.
    authorities: Option<Authorities>,
    /// Sends the replies that are ready at the same time in one write.
    gather: Option<Gather>,
    frames: DataFrames,
    meter: Arc<Meter>,
    traffic: TrafficCounters,
    _plain: Option<PlainCount>,
    _charge: Charge,
}

impl Connection {
    pub fn new(settings: &ConnectionSettings, stream: tls::Stream, meter: &Arc<Meter>) -> Self {
        let bytes = if matches!(stream, tls::Stream::Tls(_)) { HTTP_BYTES + TLS_BYTES } else { HTTP_BYTES };
        Connection {
            _plain: settings.acceptor.as_ref().and_then(|acceptor| acceptor.count_if_plain(&stream)),
            _charge: Charge::new(&meter.account, bytes),
            stream,
            authorities: (settings.port == Port::Client).then(Authorities::default),
            gather: matches!(settings.port, Port::Client | Port::Internal).then(Gather::default),
            frames: DataFrames::default(),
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

/// Follows the frames of HTTP/2 to tell how much of what arrives is the body of a request. Its count means nothing
/// for other protocols, which read no body ahead.
pub(super) struct DataFrames {
    header: [u8; 9],
    had: usize,
    /// The bytes before the next header, and whether they are data.
    left: usize,
    is_data: bool,
}

impl Default for DataFrames {
    fn default() -> Self {
        DataFrames { header: [0; 9], had: 0, left: PREFACE_BYTES, is_data: false }
    }
}

impl DataFrames {
    pub fn count(&mut self, mut bytes: &[u8]) -> usize {
        let mut data = 0;
        loop {
            let passed = self.left.min(bytes.len());
            (self.left, bytes) = (self.left - passed, &bytes[passed..]);
            data += if self.is_data { passed } else { 0 };
            let (begun, rest) = bytes.split_at(bytes.len().min(self.header.len() - self.had));
            self.header[self.had..][..begun.len()].copy_from_slice(begun);
            (self.had, bytes) = (self.had + begun.len(), rest);
            if self.had < self.header.len() {
                return data;
            }
            let [high, middle, low, kind, ..] = self.header;
            (self.had, self.left, self.is_data) =
                (0, u32::from_be_bytes([0, high, middle, low]) as usize, kind == DATA);
        }
    }
}

impl AsyncRead for Connection {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Connection { stream, authorities, frames, meter, traffic, .. } = self.get_mut();
        if meter.account.group() == Group::Evicted {
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::ConnectionAborted, "the caller holds too much")));
        }
        let had = buffer.filled().len();
        meter.offered(buffer.remaining());
        ready!(match authorities {
            Some(authorities) => authorities.poll_read(stream, context, buffer),
            None => Pin::new(stream).poll_read(context, buffer),
        })?;
        let fresh = &buffer.filled()[had..];
        traffic.received.inc_by(fresh.len() as u64);
        meter.received(fresh.len(), frames.count(fresh));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let Connection { stream, gather, .. } = &mut *self;
        let written = match gather {
            Some(gather) => gather.poll_write(stream, context, bytes),
            None => Pin::new(stream).poll_write(context, bytes),
        };
        self.count_sent(written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context).map_ok(|()| self.meter.flushed())
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let Connection { stream, gather, .. } = &mut *self;
        let written = match gather {
            Some(gather) => gather.poll_write_vectored(stream, context, slices),
            None => Pin::new(stream).poll_write_vectored(context, slices),
        };
        self.count_sent(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored() && self.gather.as_ref().is_none_or(Gather::is_write_vectored)
    }
}
