//! TCP listeners. Each connection is charged to the memory [budget](crate::budget), which closes it by evicting it.
//!
//! - `connection`: the metered byte stream
//! - `http`: the hyper server
//! - `meter`: memory accounting for a connection and its calls
//! - `executor`: runtime selection. A connection moves to the Raft runtime only after it authenticates as a peer

mod connection;
mod executor;
mod http;
mod meter;
#[cfg(test)]
mod tests;

use std::future::poll_fn;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use connection::Connection;
use executor::ConnectionExecutor;
use futures::FutureExt;
use futures::future::BoxFuture;
use prometheus_client::metrics::counter::Counter;
use roost_cluster::rpc::HttpService;
use roost_platform::tls::{self, MaybeTlsAcceptor};
use roost_raft::network::{AppendService, PeerConnection};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tonic::transport::server::Connected;

use crate::budget::{CallerGroup, MemoryBudget};
pub(super) use executor::PeerLayer;
use meter::ConnectionMeter;

/// Time for a new connection's first byte and its TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// A connection that makes no call within this time is closed. Clients that connected eagerly just reconnect.
const FIRST_CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Pause after `accept` failed, e.g. for lack of file descriptors. The next attempt would fail at once as well.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListenerPort {
    Client,
    Internal,
    Peer,
    Http,
}

impl ListenerPort {
    /// The listener's key in the `listen` config section.
    pub fn name(self) -> &'static str {
        match self {
            ListenerPort::Client => "client",
            ListenerPort::Internal => "internal",
            ListenerPort::Peer => "peer",
            ListenerPort::Http => "http",
        }
    }

    fn anonymous_group(self) -> CallerGroup {
        match self {
            ListenerPort::Client => CallerGroup::AnonClient,
            ListenerPort::Internal => CallerGroup::AnonInternal,
            ListenerPort::Peer => CallerGroup::AnonPeer,
            ListenerPort::Http => CallerGroup::AnonHttp,
        }
    }
}

/// A listening socket. Clones share it.
#[derive(Clone)]
pub struct PortListener {
    socket: Arc<TcpListener>,
    pub(super) budget: Arc<MemoryBudget>,
    settings: ConnectionSettings,
}

#[derive(Clone)]
struct ConnectionSettings {
    port: ListenerPort,
    acceptor: Option<Arc<MaybeTlsAcceptor>>,
    traffic: TrafficCounters,
    /// The Raft runtime and the AppendEntries handler, which does not use gRPC. Set only on the peer listener.
    raft: Option<(Handle, AppendService)>,
}

/// A listener's traffic in bytes, excluding TLS overhead.
#[derive(Clone, Default)]
pub(super) struct TrafficCounters {
    pub received: Counter,
    pub sent: Counter,
}

impl PortListener {
    /// Binds `address`. Port 0 selects any free port. `[::]` means all addresses, also on a kernel without IPv6.
    pub async fn bind(port: ListenerPort, mut address: SocketAddr, budget: &Arc<MemoryBudget>) -> io::Result<Self> {
        if address.ip() == Ipv6Addr::UNSPECIFIED && TcpSocket::new_v6().is_err() {
            address.set_ip(Ipv4Addr::UNSPECIFIED.into());
        }
        let settings = ConnectionSettings { port, acceptor: None, traffic: TrafficCounters::default(), raft: None };
        Ok(PortListener { socket: Arc::new(TcpListener::bind(address).await?), budget: budget.clone(), settings })
    }

    pub fn with_tls(mut self, acceptor: Option<Arc<MaybeTlsAcceptor>>) -> Self {
        self.settings.acceptor = acceptor;
        self
    }

    pub(super) fn with_counters(mut self, traffic: TrafficCounters) -> Self {
        self.settings.traffic = traffic;
        self
    }

    /// Also serves Raft appends, and moves peer connections to `runtime`. The service must include a [`PeerLayer`].
    pub(super) fn for_raft(mut self, runtime: &Handle, appends: AppendService) -> Self {
        self.settings.raft = Some((runtime.clone(), appends));
        self
    }

    pub fn address(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    /// Serves until `stop`, closes the socket, and waits for open calls. Dropping the future stops without the wait.
    pub(super) async fn serve(self, service: impl HttpService, stop: impl Future<Output = ()>) {
        let (stopping, _) = watch::channel(());
        let mut stop = pin!(stop);
        loop {
            let (socket, caller) = tokio::select! {
                () = &mut stop => break,
                accepted = accept(&self.socket) => accepted,
            };
            let meter =
                ConnectionMeter::new(self.budget.open_account(self.settings.port.anonymous_group(), Some(caller.ip())));
            let work = self.settings.clone().serve(socket, meter.clone(), service.clone(), stopping.subscribe());
            tokio::spawn(drive_connection(
                work.boxed(),
                meter,
                self.settings.raft.as_ref().map(|(raft, _)| raft.clone()),
            ));
        }
        drop((self, service));
        stopping.send_replace(());
        stopping.closed().await;
    }
}

async fn accept(socket: &TcpListener) -> (TcpStream, SocketAddr) {
    let mut failing = false;
    loop {
        match socket.accept().await {
            Ok(accepted) => return accepted,
            // Log only the first failure, because a file descriptor shortage makes every attempt fail.
            Err(_) if failing => {}
            Err(error) => tracing::warn!(%error, "cannot accept connections; retrying"),
        }
        failing = true;
        tokio::time::sleep(ACCEPT_BACKOFF).await;
    }
}

/// Polls a connection until it closes, is evicted, or moves to the Raft runtime.
async fn drive_connection(mut work: BoxFuture<'static, ()>, meter: Arc<ConnectionMeter>, raft: Option<Handle>) {
    let mut deadline = Some(Box::pin(tokio::time::sleep(FIRST_CALL_TIMEOUT)));
    let is_peer = poll_fn(|context| {
        meter.account.register_waker(context.waker());
        match meter.account.group() {
            CallerGroup::Peers => return Poll::Ready(true),
            CallerGroup::Evicted => return Poll::Ready(false),
            _ if work.poll_unpin(context).is_ready() => return Poll::Ready(false),
            _ => meter.update_charge(),
        }
        deadline.take_if(|_| meter.has_had_call());
        deadline.as_mut().map_or(Poll::Pending, |deadline| deadline.poll_unpin(context).map(|()| false))
    });
    if is_peer.await
        && let Some(raft) = raft
    {
        raft.spawn(work);
    }
}

impl ConnectionSettings {
    async fn serve(
        self,
        socket: TcpStream,
        meter: Arc<ConnectionMeter>,
        service: impl HttpService,
        mut stop: watch::Receiver<()>,
    ) {
        let connect_info = socket.connect_info();
        let opened = tokio::select! {
            opened = tokio::time::timeout(HANDSHAKE_TIMEOUT, self.open(socket, &meter)) => opened,
            _ = stop.changed() => return,
        };
        let Ok(Ok(connection)) = opened else { return };
        let executor = ConnectionExecutor::new(&meter.account, self.raft.as_ref().map(|(raft, _)| raft));
        let Some((_, appends)) = self.raft else {
            return http::serve(self.port, connection, Some(connect_info), service, meter, executor, stop).await;
        };
        let stream = tokio::select! {
            stream = tokio::time::timeout(HANDSHAKE_TIMEOUT, PeerConnection::receive(Box::new(connection))) => stream,
            _ = stop.changed() => return,
        };
        let Ok(Ok(stream)) = stream else { return };
        if !stream.is_for_appends() {
            // Omit the connection info: a forwarded call carries its original source in its metadata.
            return http::serve(self.port, stream, None, service, meter, executor, stop).await;
        }
        drop(service);
        tokio::select! {
            () = appends(stream.on_authenticated(move || meter.account.move_to(CallerGroup::Peers))) => {}
            _ = stop.changed() => {}
        }
    }

    /// Waits for the first byte, and performs the TLS handshake if the caller begins one.
    async fn open(&self, mut socket: TcpStream, meter: &Arc<ConnectionMeter>) -> io::Result<Connection> {
        // The option only improves latency, so a failure is ignored.
        let _ = socket.set_nodelay(true);
        socket.peek(&mut [0]).await?;
        if let Some((raft, _)) = &self.raft {
            // Enable TCP keep-alive, because the append protocol has no liveness check.
            if let Err(error) = roost_raft::network::enable_keepalive(&socket) {
                tracing::warn!(%error, "cannot set the keep-alive of a connection");
            }
            socket = executor::register(socket, raft)?;
        }
        let Some(acceptor) = &self.acceptor else {
            return Ok(Connection::new(self, tls::MaybeTlsStream::Plain(socket), meter));
        };
        let _handshake = meter.charge_handshake();
        Ok(Connection::new(self, acceptor.accept(socket).await?, meter))
    }
}
