//! Coalesces small HTTP/2 writes, so that many messages share one system call.
//!
//! tokio runs a woken task next, so a connection would write after every single call, even if many more responses are
//! about to be ready. Instead, the connection first yields to the other runnable tasks. It never waits for a timer, so
//! a single message is not delayed.

use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker, ready};

use futures::task::AtomicWaker;
use tokio::io::AsyncWrite;

/// A write of this size is worth its system call. It is half of h2's buffer.
const FLUSH_THRESHOLD_BYTES: usize = 8 << 10;

/// Wakes a task once this thread has no other task to run, or has run a few dozen of them.
fn wake_after_ready_tasks(waker: &Waker) {
    // The first poll hands the waker to the scheduler.
    let _ = pin!(tokio::task::yield_now()).poll(&mut Context::from_waker(waker));
}

/// Holds back the small writes of one HTTP/2 connection. Meanwhile h2 adds further frames to its buffer.
#[derive(Default)]
pub struct WriteCoalescer {
    state: Arc<YieldState>,
    is_waiting: bool,
    has_written: bool,
}

#[derive(Default)]
struct YieldState {
    is_done: AtomicBool,
    writer: AtomicWaker,
}

impl Wake for YieldState {
    fn wake(self: Arc<Self>) {
        self.is_done.store(true, Ordering::Release);
        self.writer.wake();
    }
}

impl WriteCoalescer {
    /// Returns false until the first write, so that h2 sets itself up to buffer messages of up to 1 KiB instead of 256
    /// B. h2 asks again before each write, where true lets it send a longer message in a single syscall.
    pub fn is_write_vectored(&self) -> bool {
        self.has_written
    }

    pub fn poll_write(
        &mut self,
        stream: &mut (impl AsyncWrite + Unpin),
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.has_written = true;
        Pin::new(stream).poll_write(cx, bytes)
    }

    pub fn poll_write_vectored(
        &mut self,
        stream: &mut (impl AsyncWrite + Unpin),
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        // A second slice is a large message. h2 appends nothing after it, so waiting would not help.
        if matches!(slices, [buffer] if buffer.len() < FLUSH_THRESHOLD_BYTES) {
            ready!(self.poll_yield(cx));
        }
        let written = ready!(Pin::new(stream).poll_write_vectored(cx, slices));
        self.is_waiting = false;
        Poll::Ready(written)
    }

    /// Waits until the runnable tasks have run. Each new message polls the connection, so a poll does not end the wait.
    fn poll_yield(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.state.writer.register(cx.waker());
        if !std::mem::replace(&mut self.is_waiting, true) {
            self.state.is_done.store(false, Ordering::Release);
            wake_after_ready_tasks(&Waker::from(self.state.clone()));
        }
        if self.state.is_done.load(Ordering::Acquire) { Poll::Ready(()) } else { Poll::Pending }
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::sync::atomic::AtomicUsize;

    use bytes::Bytes;
    use http_body_util::{BodyExt, Empty, Full};
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use tokio::io::DuplexStream;
    use tokio::sync::Barrier;

    use super::*;

    /// The server's half of a connection, which counts its writes.
    struct CountingWriter {
        stream: tokio::io::WriteHalf<DuplexStream>,
        coalescer: WriteCoalescer,
        writes: Arc<AtomicUsize>,
    }

    impl AsyncWrite for CountingWriter {
        fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
            let CountingWriter { stream, coalescer, .. } = &mut *self;
            coalescer.poll_write(stream, cx, bytes)
        }

        fn poll_write_vectored(
            mut self: Pin<&mut Self>,
            cx: &mut Context<'_>,
            slices: &[IoSlice<'_>],
        ) -> Poll<io::Result<usize>> {
            let CountingWriter { stream, coalescer, writes } = &mut *self;
            coalescer.poll_write_vectored(stream, cx, slices).map_ok(|written| {
                writes.fetch_add(1, Ordering::Relaxed);
                written
            })
        }

        fn is_write_vectored(&self) -> bool {
            self.coalescer.is_write_vectored()
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    /// Returns the number of writes for `calls` replies of this length that become ready together.
    async fn writes_for(calls: usize, bytes: usize) -> usize {
        let (client_io, io) = tokio::io::duplex(1 << 20);
        let (reader, stream) = tokio::io::split(io);
        let writes = Arc::new(AtomicUsize::new(0));
        let all_arrived = Arc::new(Barrier::new(calls));
        let io = tokio::io::join(
            reader,
            CountingWriter { stream, coalescer: WriteCoalescer::default(), writes: writes.clone() },
        );
        let service = hyper::service::service_fn(move |_| {
            let all_arrived = all_arrived.clone();
            async move {
                all_arrived.wait().await;
                Ok::<_, Infallible>(http::Response::new(Full::new(Bytes::from(vec![7; bytes]))))
            }
        });
        let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
        tokio::spawn(server.serve_connection(TokioIo::new(io), service));
        let (client, connection) =
            hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(client_io)).await.unwrap();
        tokio::spawn(connection);
        let call = |_| {
            let request = http::Request::get("http://roost/").body(Empty::<Bytes>::new()).unwrap();
            let reply = client.clone().send_request(request);
            async { reply.await.unwrap().collect().await.unwrap().to_bytes() }
        };
        let replies = futures::future::join_all((0..calls).map(call)).await;
        assert!(replies.iter().all(|reply| *reply == vec![7; bytes]));
        writes.load(Ordering::Relaxed)
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn replies_that_are_ready_together_share_writes() {
        let writes = tokio::spawn(writes_for(40, 300)).await.unwrap();
        assert!((1..10).contains(&writes), "{writes} writes");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn lone_and_long_replies_arrive_whole() {
        for (calls, bytes) in [(1, 0), (1, 300), (20, 2000), (3, 100_000)] {
            tokio::spawn(writes_for(calls, bytes)).await.unwrap();
        }
    }
}
