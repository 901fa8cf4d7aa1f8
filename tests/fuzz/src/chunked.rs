//! An in-memory connection that delivers its bytes in chunks of a fixed size.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Returns `Pending` before each chunk. Written bytes are looped back to the reader.
pub struct ChunkedStream {
    bytes: Vec<u8>,
    offset: usize,
    chunk_size: usize,
    is_ready: bool,
}

impl ChunkedStream {
    pub fn new(bytes: &[u8], chunk_size: usize) -> Self {
        ChunkedStream { bytes: bytes.to_vec(), offset: 0, chunk_size: chunk_size.max(1), is_ready: false }
    }
}

impl AsyncRead for ChunkedStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if !std::mem::replace(&mut self.is_ready, true) {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        self.is_ready = false;
        let rest = &self.bytes[self.offset..];
        let count = self.chunk_size.min(rest.len()).min(buf.remaining());
        buf.put_slice(&rest[..count]);
        self.offset += count;
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ChunkedStream {
    fn poll_write(mut self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.bytes.extend_from_slice(bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
