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
use super::channel::{BoxedIo, Duplex};
use super::frames::FramedIo;
use super::handshake::FIRST_BYTE;

/// Buffer size for the first bytes. It fits a handshake, yet keeps idle unauthenticated connections cheap.
const HEAD_BYTES: usize = 512;

/// An accepted connection with its first bytes.
pub struct PeerConnection {
    head: BytesMut,
    socket: BoxedIo,
    pub(super) on_authenticated: Option<Box<dyn FnOnce() + Send>>,
}

impl PeerConnection {
    /// Waits for the first bytes. There are none if the connection ends at once.
    pub async fn receive(mut socket: BoxedIo) -> io::Result<Self> {
        let mut head = BytesMut::with_capacity(HEAD_BYTES);
        socket.read_buf(&mut head).await?;
        Ok(PeerConnection { head, socket, on_authenticated: None })
    }

    /// Whether the connection is for an [`AppendService`].
    pub fn is_for_appends(&self) -> bool {
        self.head.first() == Some(&FIRST_BYTE)
    }

    /// Makes the [`AppendService`] call `notify` once the caller has authenticated as a peer.
    pub fn on_authenticated(self, notify: impl FnOnce() + Send + 'static) -> Self {
        PeerConnection { on_authenticated: Some(Box::new(notify)), ..self }
    }

    pub(super) fn into_frames(self, bytes_max: usize) -> FramedIo {
        FramedIo::new(self.socket, self.head, bytes_max)
    }
}

/// Serves the append connections in `accepted` on tasks that end when the returned stream is dropped. The stream yields
/// all other connections as soon as their first bytes arrive, so that none blocks another.
pub fn demux<A, W>(accepted: A, appends: AppendService) -> impl Stream<Item = io::Result<PeerConnection>>
where
    A: Stream<Item = io::Result<W>>,
    W: Duplex + 'static,
{
    let state =
        Demux { accepted: Box::pin(accepted), pending: FuturesUnordered::new(), tasks: JoinSet::new(), appends };
    stream::unfold(state, |mut state| async move { Some((state.next().await?, state)) })
}

struct Demux<A> {
    accepted: Pin<Box<A>>,
    /// Connections without any data yet. The caller that accepts them bounds their number and duration.
    pending: FuturesUnordered<BoxFuture<'static, io::Result<PeerConnection>>>,
    tasks: JoinSet<()>,
    appends: AppendService,
}

impl<A, W> Demux<A>
where
    A: Stream<Item = io::Result<W>>,
    W: Duplex + 'static,
{
    /// Returns the next connection for gRPC.
    async fn next(&mut self) -> Option<io::Result<PeerConnection>> {
        loop {
            tokio::select! {
                accepted = self.accepted.next() => match accepted? {
                    Ok(socket) => self.pending.push(PeerConnection::receive(Box::new(socket)).boxed()),
                    Err(error) => return Some(Err(error)),
                },
                Some(conn) = self.pending.next() => match conn {
                    Ok(conn) if conn.is_for_appends() => {
                        self.tasks.spawn((self.appends)(conn));
                    }
                    Ok(conn) if !conn.head.is_empty() => return Some(Ok(conn)),
                    // The connection was closed, or no data arrived in time.
                    Ok(_) | Err(_) => {}
                },
                Some(_) = self.tasks.join_next() => {}
            }
        }
    }
}

impl Connected for PeerConnection {
    type ConnectInfo = ();

    fn connect_info(&self) {}
}

impl AsyncRead for PeerConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.head.is_empty() {
            return Pin::new(&mut self.socket).poll_read(context, buffer);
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

impl AsyncWrite for PeerConnection {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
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
        Arc::new(|mut conn: PeerConnection| {
            Box::pin(async move {
                let mut bytes = [0; 100];
                let count = conn.read(&mut bytes).await.unwrap();
                conn.write_all(&bytes[..count]).await.unwrap();
                std::future::pending().await
            })
        })
    }

    struct Listener(mpsc::UnboundedSender<io::Result<DuplexStream>>);

    impl Listener {
        fn connect(&self) -> DuplexStream {
            let (client, server) = duplex(1 << 16);
            self.0.send(Ok(server)).unwrap();
            client
        }
    }

    fn listen() -> (Listener, impl Stream<Item = io::Result<PeerConnection>>) {
        let (sender, accepted) = mpsc::unbounded_channel();
        (Listener(sender), demux(UnboundedReceiverStream::new(accepted), echo()))
    }

    #[tokio::test]
    async fn the_first_byte_separates_frames_from_everything_else() {
        let (listener, calls) = listen();
        let mut calls = Box::pin(calls);
        let _silent = listener.connect();
        let mut appends = listener.connect();
        appends.write_all(b"\0\0\0\x01").await.unwrap();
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
        appends.read_exact(&mut received[..4]).await.unwrap();
        assert_eq!(&received[..4], b"\0\0\0\x01");
        // A connection that ends without data is not a call.
        drop(listener.connect());
        assert!(tokio::time::timeout(Duration::from_millis(50), calls.next()).await.is_err());
    }

    #[tokio::test]
    async fn dropping_the_stream_ends_the_append_connections() {
        let (listener, calls) = listen();
        let mut calls = Box::pin(calls);
        let mut appends = listener.connect();
        appends.write_all(b"\0").await.unwrap();
        let mut http = listener.connect();
        http.write_all(b"P").await.unwrap();
        let _call = calls.next().await.unwrap().unwrap();
        assert_eq!(appends.read_u8().await.unwrap(), 0);
        drop(calls);
        assert_eq!(appends.read(&mut [0]).await.unwrap(), 0, "it has ended");
    }
}
