//! The listeners. Each connection gets an account in the [budget](crate::budget), and ends when it is evicted from it.
//!
//! - `connection`: the bytes
//! - `http`: hyper's part
//! - `meter`: what a connection and its calls hold
//! - `placement`: the threads. A connection reaches Raft's only after its caller has proved that it is a peer

mod connection;
mod http;
mod meter;
mod placement;
#[cfg(test)]
mod tests;

use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use prometheus_client::metrics::counter::Counter;
use roost_core::rpc::HttpService;
use roost_core::tls::{self, Acceptor};
use roost_raft::network::{Accepted, AppendService};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tonic::transport::server::Connected;

use crate::budget::{Budget, Group};
use connection::Connection;
use meter::Meter;
pub(super) use placement::PeerLayer;
use placement::Placement;

/// Time for a new connection's first byte and its TLS handshake.
const OPENING_WAIT: Duration = Duration::from_secs(10);
/// A connection that has begun no call in this time is closed. Clients that connect in advance connect again.
const FIRST_CALL_WAIT: Duration = Duration::from_secs(60);
/// Pause after `accept` failed, e.g. for lack of file descriptors. The next attempt would fail at once as well.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The listeners of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    Client,
    Internal,
    Peer,
    Http,
}

impl Port {
    /// Its key below `listen`.
    pub fn name(self) -> &'static str {
        match self {
            Port::Client => "client",
            Port::Internal => "internal",
            Port::Peer => "peer",
            Port::Http => "http",
        }
    }

    fn strangers(self) -> Group {
        match self {
            Port::Client => Group::ClientStrangers,
            Port::Internal => Group::InternalStrangers,
            Port::Peer => Group::PeerStrangers,
            Port::Http => Group::HttpStrangers,
        }
    }
}

/// A listening socket. Clones share it.
#[derive(Clone)]
pub struct Listener {
    socket: Arc<TcpListener>,
    pub(super) budget: Arc<Budget>,
    settings: ConnectionSettings,
}

/// What a listener gives to each of its connections.
#[derive(Clone)]
struct ConnectionSettings {
    port: Port,
    acceptor: Option<Arc<Acceptor>>,
    traffic: TrafficCounters,
    /// Only the peer listener has them.
    raft: Option<(Handle, AppendService)>,
}

/// The bytes of a listener's connections, without those that TLS adds.
#[derive(Clone, Default)]
pub(super) struct TrafficCounters {
    pub received: Counter,
    pub sent: Counter,
}

impl Listener {
    /// Binds `address`. Port 0 selects any free port. `[::]` means all addresses, also on a kernel without IPv6.
    pub async fn bind(port: Port, mut address: SocketAddr, budget: &Arc<Budget>) -> io::Result<Self> {
        if address.ip() == Ipv6Addr::UNSPECIFIED && TcpSocket::new_v6().is_err() {
            address.set_ip(Ipv4Addr::UNSPECIFIED.into());
        }
        let settings = ConnectionSettings { port, acceptor: None, traffic: TrafficCounters::default(), raft: None };
        Ok(Listener { socket: Arc::new(TcpListener::bind(address).await?), budget: budget.clone(), settings })
    }

    /// Accepts connections with TLS, if there is an acceptor.
    pub fn secured(mut self, acceptor: Option<Arc<Acceptor>>) -> Self {
        self.settings.acceptor = acceptor;
        self
    }

    pub(super) fn counted(mut self, traffic: TrafficCounters) -> Self {
        self.settings.traffic = traffic;
        self
    }

    /// Also serves appends, and moves the connections of peers to `runtime`. Its service needs a [`PeerLayer`].
    pub(super) fn for_raft(mut self, runtime: &Handle, appends: AppendService) -> Self {
        self.settings.raft = Some((runtime.clone(), appends));
        self
    }

    pub fn address(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    /// Serves until `stop`, closes the socket, and waits for open calls. Dropping the future stops without the wait.
    pub(super) async fn serve(
        self,
        service: impl HttpService,
        stop: impl Future<Output = ()>,
    ) -> Result<(), Infallible> {
        let (stopping, _) = watch::channel(());
        let mut stop = pin!(stop);
        loop {
            let (socket, caller) = tokio::select! {
                () = &mut stop => break,
                accepted = accept(&self.socket) => accepted,
            };
            let meter = Meter::new(self.budget.open(self.settings.port.strangers(), Some(caller.ip())));
            let work = self.settings.clone().serve(socket, meter.clone(), service.clone(), stopping.subscribe());
            tokio::spawn(attend(work.boxed(), meter, self.settings.raft.as_ref().map(|(raft, _)| raft.clone())));
        }
        drop((self, service));
        stopping.send_replace(());
        stopping.closed().await;
        Ok(())
    }
}

async fn accept(socket: &TcpListener) -> (TcpStream, SocketAddr) {
    let mut failing = false;
    loop {
        match socket.accept().await {
            Ok(accepted) => return accepted,
            // Without file descriptors this lasts, and every attempt fails.
            Err(_) if failing => {}
            Err(error) => tracing::warn!(%error, "cannot accept connections; retrying"),
        }
        failing = true;
        tokio::time::sleep(ACCEPT_PAUSE).await;
    }
}

/// Does a connection's work until it ends, is evicted, or must go on in Raft's runtime.
async fn attend(mut work: BoxFuture<'static, ()>, meter: Arc<Meter>, raft: Option<Handle>) {
    let mut deadline = Some(Box::pin(tokio::time::sleep(FIRST_CALL_WAIT)));
    let is_peer = poll_fn(|context| {
        meter.account.watch(context.waker());
        match meter.account.group() {
            Group::Peers => return Poll::Ready(true),
            Group::Evicted => return Poll::Ready(false),
            _ if work.poll_unpin(context).is_ready() => return Poll::Ready(false),
            _ => meter.settle(),
        }
        deadline.take_if(|_| meter.has_had_call());
        deadline.as_mut().map_or(Poll::Pending, |deadline| deadline.poll_unpin(context).map(|()| false))
    });
    if let (true, Some(raft)) = (is_peer.await, raft) {
        raft.spawn(work);
    }
}

impl ConnectionSettings {
    async fn serve(
        self,
        socket: TcpStream,
        meter: Arc<Meter>,
        service: impl HttpService,
        mut stop: watch::Receiver<()>,
    ) {
        let ends = socket.connect_info();
        let opened = tokio::select! {
            opened = tokio::time::timeout(OPENING_WAIT, self.open(socket, &meter)) => opened,
            _ = stop.changed() => return,
        };
        let Ok(Ok(connection)) = opened else { return };
        let placement = Placement::new(&meter.account, self.raft.as_ref().map(|(raft, _)| raft));
        let Some((_, appends)) = self.raft else {
            return http::serve(self.port, connection, Some(ends), service, meter, placement, stop).await;
        };
        let accepted = tokio::select! {
            accepted = tokio::time::timeout(OPENING_WAIT, Accepted::receive(Box::new(connection))) => accepted,
            _ = stop.changed() => return,
        };
        let Ok(Ok(accepted)) = accepted else { return };
        if !accepted.is_for_appends() {
            // The stamp of a forwarded call names its source, which is not the other end of this connection.
            return http::serve(self.port, accepted, None, service, meter, placement, stop).await;
        }
        drop(service);
        tokio::select! {
            () = appends(accepted.on_admission(move || meter.account.move_to(Group::Peers))) => {}
            _ = stop.changed() => {}
        }
    }

    /// Waits for the first byte, and performs the TLS handshake if the caller begins one.
    async fn open(&self, mut socket: TcpStream, meter: &Arc<Meter>) -> io::Result<Connection> {
        // The option only improves latency, so a failure is ignored.
        let _ = socket.set_nodelay(true);
        socket.peek(&mut [0]).await?;
        if let Some((raft, _)) = &self.raft {
            // Appends do not check whether the other end is alive.
            if let Err(error) = roost_raft::network::break_when_dead(&socket) {
                tracing::warn!(%error, "cannot set the keep-alive of a connection");
            }
            socket = placement::register(socket, raft)?;
        }
        let Some(acceptor) = &self.acceptor else {
            return Ok(Connection::new(self, tls::Stream::Plain(socket), meter));
        };
        let _handshake = meter.handshake();
        Ok(Connection::new(self, acceptor.accept(socket).await?, meter))
    }
}
