//! Writes many frames of a large request with one system call. Servers in Go accept HTTP/2 frames of only 16 KiB, and
//! h2 flushes after each of them.
//!
//! A flush after a full frame is postponed until the next read. An HTTP/2 connection reads whenever its task runs, and
//! the task is woken at once. So the bytes wait for the frames that are ready, and never for a timer or the peer.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use hyper_util::client::legacy::connect::{Connected, Connection};
use tokio::io::{AsyncRead, AsyncWrite, BufWriter, ReadBuf};

const FULL_FRAME_BYTES: usize = 16 << 10;
const BUFFER_BYTES: usize = 256 << 10;

pub(super) struct Coalescing<S> {
    stream: BufWriter<S>,
    /// Whether the last write was a full frame, which others usually follow.
    was_full: bool,
}

impl<S: AsyncWrite> Coalescing<S> {
    /// HTTP/1 gets no buffer, because it may not read while it writes.
    pub(super) fn new(stream: S, http2: bool) -> Self {
        Coalescing { stream: BufWriter::with_capacity(if http2 { BUFFER_BYTES } else { 0 }, stream), was_full: false }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Coalescing<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // A flush that must wait wakes the task later. Reading goes on, or both ends could wait for each other.
        let _ = Pin::new(&mut self.stream).poll_flush(context)?;
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Coalescing<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.was_full = slices.iter().map(|slice| slice.len()).sum::<usize>() >= FULL_FRAME_BYTES;
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        // Only once for each frame, or the task would spin while the socket is full.
        if std::mem::take(&mut self.was_full) && !self.stream.buffer().is_empty() {
            context.waker().wake_by_ref();
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

impl<S: AsyncWrite + Connection> Connection for Coalescing<S> {
    fn connected(&self) -> Connected {
        self.stream.get_ref().connected()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    #[tokio::test]
    async fn only_full_frames_wait_for_the_next_read() {
        for (http2, bytes, waits) in
            [(true, FULL_FRAME_BYTES, true), (true, 100, false), (false, FULL_FRAME_BYTES, false)]
        {
            let (near, mut far) = duplex(BUFFER_BYTES);
            let mut near = Coalescing::new(near, http2);
            let mut arrived = || far.read(&mut vec![0; BUFFER_BYTES]).now_or_never().map_or(0, Result::unwrap);
            for _ in 0..3 {
                near.write_all(&vec![7; bytes]).await.unwrap();
                near.flush().await.unwrap();
            }
            let at_once = arrived();
            assert_eq!(at_once, if waits { 0 } else { 3 * bytes });
            assert!(near.read_u8().now_or_never().is_none());
            assert_eq!(at_once + arrived(), 3 * bytes);
        }
    }
}
