//! Separates the two protocols on the port of the peer listener. The first byte of a connection identifies its
//! protocol. Appends, sent as frames, are served here; everything else is left to gRPC.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Buf, BytesMut};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, Stream, StreamExt, stream};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::task::JoinSet;
use tonic::transport::server::Connected;

use super::append::AppendService;
use super::channel::{Duplex, Wire};
use super::frames::Frames;
use super::handshake::FIRST_BYTE;

/// Buffer size for the first bytes. A handshake fits, and silent strangers use little memory.
const HEAD_BYTES: usize = 512;

/// An accepted connection with its first bytes.
pub struct Accepted {
    head: BytesMut,
    wire: Wire,
    pub(super) on_admission: Option<Box<dyn FnOnce() + Send>>,
}

impl Accepted {
    /// Waits for the first bytes. There are none if the connection ends at once.
    pub async fn receive(mut wire: Wire) -> io::Result<Self> {
        let mut head = BytesMut::with_capacity(HEAD_BYTES);
        wire.read_buf(&mut head).await?;
        Ok(Accepted { head, wire, on_admission: None })
    }

    /// Whether the connection is for an [`AppendService`].
    pub fn is_for_appends(&self) -> bool {
        self.head.first() == Some(&FIRST_BYTE)
    }

    /// Has the [`AppendService`] call `notify` once the caller has proved that it is a peer.
    pub fn on_admission(self, notify: impl FnOnce() + Send + 'static) -> Self {
        Accepted { on_admission: Some(Box::new(notify)), ..self }
    }

    pub(super) fn frames(self, bytes_max: usize) -> Frames {
        Frames::new(self.wire, self.head, bytes_max)
    }
}

/// Serves the append connections among the `accepted` ones, in tasks of the current runtime that end with the stream.
/// The stream yields the other connections in the order of their first bytes, so none waits for another.
pub fn demux<A, W>(accepted: A, appends: AppendService) -> impl Stream<Item = io::Result<Accepted>>
where
    A: Stream<Item = io::Result<W>>,
    W: Duplex + 'static,
{
    let listening =
        Listening { accepted: Box::pin(accepted), silent: FuturesUnordered::new(), appending: JoinSet::new(), appends };
    stream::unfold(listening, |mut listening| async move { Some((listening.next().await?, listening)) })
}

struct Listening<A> {
    accepted: Pin<Box<A>>,
    /// Connections without any data yet. The caller that accepts them bounds their number and duration.
    silent: FuturesUnordered<BoxFuture<'static, io::Result<Accepted>>>,
    appending: JoinSet<()>,
    appends: AppendService,
}

impl<A, W> Listening<A>
where
    A: Stream<Item = io::Result<W>>,
    W: Duplex + 'static,
{
    /// Returns the next connection for gRPC.
    async fn next(&mut self) -> Option<io::Result<Accepted>> {
        loop {
            tokio::select! {
                accepted = self.accepted.next() => match accepted? {
                    Ok(wire) => self.silent.push(Accepted::receive(Box::new(wire)).boxed()),
                    Err(error) => return Some(Err(error)),
                },
                Some(arrival) = self.silent.next() => match arrival {
                    Ok(arrival) if arrival.is_for_appends() => {
                        self.appending.spawn((self.appends)(arrival));
                    }
                    Ok(arrival) if !arrival.head.is_empty() => return Some(Ok(arrival)),
                    // The connection was closed, or no data arrived in time.
                    Ok(_) | Err(_) => {}
                },
                Some(_) = self.appending.join_next() => {}
            }
        }
    }
}

impl Connected for Accepted {
    type ConnectInfo = ();

    fn connect_info(&self) {}
}

impl AsyncRead for Accepted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.head.is_empty() {
            return Pin::new(&mut self.wire).poll_read(context, buffer);
        }
        let count = self.head.len().min(buffer.remaining());
        buffer.put_slice(&self.head[..count]);
        self.head.advance(count);
        if self.head.is_empty() {
            self.head = BytesMut::new();
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Accepted {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.wire).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.wire).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.wire).poll_shutdown(context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.wire).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.wire.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use tokio::io::{AsyncWriteExt, DuplexStream, duplex};
    use tokio::sync::mpsc;
    use tokio_stream::wrappers::UnboundedReceiverStream;

    use super::*;

    /// Echoes the first bytes, then holds the connection.
    fn echo() -> AppendService {
        Arc::new(|mut arrival: Accepted| {
            Box::pin(async move {
                let mut bytes = [0; 100];
                let count = arrival.read(&mut bytes).await.unwrap();
                arrival.write_all(&bytes[..count]).await.unwrap();
                std::future::pending().await
            })
        })
    }

    struct Listener(mpsc::UnboundedSender<io::Result<DuplexStream>>);

    impl Listener {
        fn connect(&self) -> DuplexStream {
            let (ours, theirs) = duplex(1 << 16);
            self.0.send(Ok(theirs)).unwrap();
            ours
        }
    }

    fn listening() -> (Listener, impl Stream<Item = io::Result<Accepted>>) {
        let (sender, accepted) = mpsc::unbounded_channel();
        (Listener(sender), demux(UnboundedReceiverStream::new(accepted), echo()))
    }

    #[tokio::test]
    async fn the_first_byte_separates_frames_from_everything_else() {
        let (listener, calls) = listening();
        let mut calls = Box::pin(calls);
        let _silent = listener.connect();
        let mut frames = listener.connect();
        frames.write_all(b"\0\0\0\x01").await.unwrap();
        let mut http = listener.connect();
        http.write_all(b"PRI * HT").await.unwrap();
        let mut call = calls.next().await.unwrap().unwrap();
        http.write_all(b"TP/2.0").await.unwrap();
        let mut received = [0; 14];
        call.read_exact(&mut received).await.unwrap();
        assert_eq!(&received, b"PRI * HTTP/2.0");
        call.write_all(b"answer").await.unwrap();
        http.read_exact(&mut received[..6]).await.unwrap();
        assert_eq!(&received[..6], b"answer");
        frames.read_exact(&mut received[..4]).await.unwrap();
        assert_eq!(&received[..4], b"\0\0\0\x01");
        // A connection that ends without data is not a call.
        drop(listener.connect());
        assert!(tokio::time::timeout(Duration::from_millis(50), calls.next()).await.is_err());
    }

    #[tokio::test]
    async fn dropping_the_stream_ends_the_append_connections() {
        let (listener, calls) = listening();
        let mut calls = Box::pin(calls);
        let mut frames = listener.connect();
        frames.write_all(b"\0").await.unwrap();
        let mut http = listener.connect();
        http.write_all(b"P").await.unwrap();
        let _call = calls.next().await.unwrap().unwrap();
        assert_eq!(frames.read_u8().await.unwrap(), 0);
        drop(calls);
        assert_eq!(frames.read(&mut [0]).await.unwrap(), 0, "it has ended");
    }
}
