//! Listening sockets with a limited number of connections, each of which must send its first byte soon.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use prometheus_client::metrics::counter::Counter;
use roost_core::rpc::gather::Gather;
use roost_core::tls::{self, Acceptor, PlainCount};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Sleep;
use tonic::transport::server::{Connected, TcpConnectInfo};

use super::admission::{Lobby, Ticket};
use super::authority::Authorities;

/// Maximum number of connections of one listener. Each costs two buffers and a task. The number is below the usual
/// 1024*16 file descriptors.
const CONNECTIONS_MAX: usize = 8192;
/// The part of them on which no caller has shown a password yet.
pub(super) const ANONYMOUS_CONNECTIONS_MAX: usize = CONNECTIONS_MAX / 2;
/// A connection that sends nothing for this long after it was opened is closed, because it occupies one of
/// [`CONNECTIONS_MAX`].
const FIRST_BYTE_WAIT: Duration = Duration::from_secs(10);

/// Pause after `accept` failed, e.g. for lack of file descriptors. The next attempt would fail at once as well.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// A listening socket with a limit on its connections. Clones share both.
#[derive(Clone)]
pub struct Listener {
    socket: Arc<TcpListener>,
    slots: Arc<Semaphore>,
    acceptor: Option<Arc<Acceptor>>,
    lobby: Option<Arc<Lobby>>,
    traffic: TrafficCounters,
}

/// The bytes of a listener's connections, without those that TLS adds.
#[derive(Clone, Default)]
pub(super) struct TrafficCounters {
    pub received: Counter,
    pub sent: Counter,
}

impl Listener {
    /// Binds `address`. Port 0 selects any free port. `[::]` means all addresses, also on a kernel without IPv6.
    pub async fn bind(mut address: SocketAddr) -> io::Result<Self> {
        if address.ip() == Ipv6Addr::UNSPECIFIED && TcpSocket::new_v6().is_err() {
            address.set_ip(Ipv4Addr::UNSPECIFIED.into());
        }
        let socket = Arc::new(TcpListener::bind(address).await?);
        let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        Ok(Listener { socket, slots, acceptor: None, lobby: None, traffic: TrafficCounters::default() })
    }

    /// Accepts connections with TLS, if there is an acceptor.
    pub fn secured(self, acceptor: Option<Arc<Acceptor>>) -> Self {
        Listener { acceptor, ..self }
    }

    /// Keeps each connection in the lobby until a call on it is authenticated.
    pub(super) fn with_lobby(self, lobby: Arc<Lobby>) -> Self {
        Listener { lobby: Some(lobby), ..self }
    }

    pub(super) fn counted(self, traffic: TrafficCounters) -> Self {
        Listener { traffic, ..self }
    }

    pub fn address(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    /// Returns the next connection. Waits while there are too many, and the kernel's queue holds further ones for a
    /// while.
    async fn accept(&mut self) -> Connection {
        let mut failing = false;
        loop {
            // The semaphore is never closed.
            let Ok(slot) = self.slots.clone().acquire_owned().await else {
                return std::future::pending().await;
            };
            match self.socket.accept().await {
                Ok((stream, _)) => {
                    // The option only improves latency, so a failure is ignored.
                    let _ = stream.set_nodelay(true);
                    let silence = Some(Box::pin(tokio::time::sleep(FIRST_BYTE_WAIT)));
                    let ticket = self.lobby.as_ref().map(|lobby| lobby.enter(Some(&stream.connect_info())));
                    let stream = tls::Stream::Plain(stream);
                    return Connection {
                        stream,
                        silence,
                        authorities: None,
                        gather: None,
                        ticket,
                        traffic: self.traffic.clone(),
                        _plain: None,
                        _slot: slot,
                    };
                }
                Err(error) => {
                    // Without file descriptors this lasts, and every attempt fails.
                    if !std::mem::replace(&mut failing, true) {
                        tracing::warn!(%error, "cannot accept connections; retrying");
                    }
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    /// Returns the endless stream of connections.
    pub fn incoming(self) -> impl Stream<Item = io::Result<Connection>> {
        let acceptor = self.acceptor.clone();
        let accepted = futures::stream::unfold(self, |mut listener| async move {
            let connection = listener.accept().await;
            Some((connection, listener))
        });
        // Handshakes run concurrently, so that a slow caller delays no other.
        let secured = accepted.map(move |connection| connection.secured(acceptor.clone()));
        secured.buffer_unordered(CONNECTIONS_MAX).filter_map(async |secured| secured.map(Ok))
    }

    pub fn for_axum(self) -> AxumListener {
        AxumListener { address: self.address().ok(), incoming: self.incoming().boxed() }
    }
}

/// The connections of a listener, in the form that axum takes.
pub struct AxumListener {
    address: Option<SocketAddr>,
    incoming: BoxStream<'static, io::Result<Connection>>,
}

impl axum::serve::Listener for AxumListener {
    type Io = Connection;
    type Addr = Option<SocketAddr>;

    async fn accept(&mut self) -> (Connection, Option<SocketAddr>) {
        // The stream neither ends nor fails.
        let Some(Ok(connection)) = self.incoming.next().await else { return std::future::pending().await };
        let caller = connection.connect_info().remote_addr();
        (connection, caller)
    }

    fn local_addr(&self) -> io::Result<Option<SocketAddr>> {
        Ok(self.address)
    }
}

/// One connection. It ends if its first byte does not arrive in time.
pub struct Connection {
    stream: tls::Stream,
    silence: Option<Pin<Box<Sleep>>>,
    /// Where callers may name this server by a URL.
    authorities: Option<Authorities>,
    gather: Option<Gather>,
    ticket: Option<Ticket>,
    traffic: TrafficCounters,
    _plain: Option<PlainCount>,
    _slot: OwnedSemaphorePermit,
}

impl Connection {
    /// Performs the TLS handshake, if there is an acceptor and the caller begins one. Returns `None` if the handshake
    /// fails.
    async fn secured(mut self, acceptor: Option<Arc<Acceptor>>) -> Option<Self> {
        let Some(acceptor) = acceptor else { return Some(self) };
        let tls::Stream::Plain(stream) = self.stream else { return Some(self) };
        let handshake = tokio::time::timeout(FIRST_BYTE_WAIT, acceptor.accept(stream));
        let shaken = match &mut self.ticket {
            Some(ticket) => ticket.during(handshake).await?,
            None => handshake.await,
        };
        let stream = shaken.ok()?.ok()?;
        Some(Connection { _plain: acceptor.count_if_plain(&stream), stream, ..self })
    }

    /// Fails once the lobby has evicted this connection.
    fn check_ticket(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        match self.ticket.as_mut().is_some_and(|ticket| ticket.is_evicted(context)) {
            true => Err(io::Error::new(io::ErrorKind::ConnectionAborted, "too many connections without a password")),
            false => Ok(()),
        }
    }

    fn count_sent(&self, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if let Poll::Ready(Ok(bytes)) = written {
            self.traffic.sent.inc_by(bytes as u64);
        }
        written
    }

    /// Accepts HTTP/2 calls that name this server by a URL.
    pub(super) fn named_by_url(self) -> Self {
        Connection { authorities: Some(Authorities::default()), ..self }
    }

    /// Sends the replies that are ready at the same time in one write.
    pub(super) fn gathering(self) -> Self {
        Connection { gather: Some(Gather::default()), ..self }
    }

    /// Calls [`roost_raft::network::break_when_dead`], for protocols that do not check whether the other end is alive.
    pub(super) fn break_when_dead(&self) {
        if let Err(error) = roost_raft::network::break_when_dead(self.stream.socket()) {
            tracing::warn!(%error, "cannot set the keep-alive of a connection");
        }
    }
}

impl Connected for Connection {
    type ConnectInfo = TcpConnectInfo;

    fn connect_info(&self) -> TcpConnectInfo {
        self.stream.socket().connect_info()
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check_ticket(context)?;
        let had = buffer.filled().len();
        let Connection { stream, authorities, .. } = &mut *self;
        let polled = match authorities {
            Some(authorities) => authorities.poll_read(stream, context, buffer),
            None => Pin::new(stream).poll_read(context, buffer),
        };
        match polled {
            Poll::Ready(done) => {
                self.silence = None;
                self.traffic.received.inc_by((buffer.filled().len() - had) as u64);
                Poll::Ready(done)
            }
            Poll::Pending => {
                let Some(silence) = &mut self.silence else { return Poll::Pending };
                ready!(silence.as_mut().poll(context));
                Poll::Ready(Err(io::Error::new(
                    io::ErrorKind::TimedOut,
                    "connection idle: no bytes received before the timeout",
                )))
            }
        }
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.check_ticket(context)?;
        let Connection { stream, gather, .. } = &mut *self;
        let written = match gather {
            Some(gather) => gather.poll_write(stream, context, bytes),
            None => Pin::new(stream).poll_write(context, bytes),
        };
        self.count_sent(written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_ticket(context)?;
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check_ticket(context)?;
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
