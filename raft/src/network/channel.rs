//! Connections to peers: few and long-lived. They detect a dead peer quickly and reconnect quickly.

use std::collections::BTreeMap;
use std::error::Error;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rustix::net::sockopt;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tonic::Status;
use tonic::transport::{Channel, Endpoint, Uri};

use super::resolver::SYSTEM_RESOLVER;

/// What a channel is used for. Snapshots have their own channel, because they must not delay a vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ChannelKind {
    Calls,
    Snapshots,
}

/// A DNS result that arrives later is cached for the next attempt.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(1);
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
const KEEP_ALIVE: Duration = Duration::from_millis(1000);
/// TCP_USER_TIMEOUT: the kernel closes a connection whose data stays unacknowledged for this long.
#[cfg(target_os = "linux")]
const USER_TIMEOUT_MS: u32 = 2000;

/// How long a connection is idle before the kernel probes it, and the interval between probes. Whole seconds.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// A bidirectional stream of bytes.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<C: AsyncRead + AsyncWrite + Send + Unpin> Duplex for C {}

pub type BoxedIo = Box<dyn Duplex>;

/// Connects to an address (`host:port`).
pub type Dialer = Arc<dyn Fn(String) -> BoxFuture<'static, io::Result<BoxedIo>> + Send + Sync>;

pub fn dial_tcp() -> Dialer {
    Arc::new(|address| Box::pin(async move { Ok(Box::new(connect_tcp(address).await?) as BoxedIo) }))
}

/// One channel per peer address and purpose, created on first use and then kept.
pub struct ChannelPool {
    dial: Dialer,
    open: Mutex<BTreeMap<(String, ChannelKind), Channel>>,
}

impl ChannelPool {
    pub fn new(dial: Dialer) -> Self {
        ChannelPool { dial, open: Mutex::default() }
    }

    /// Opens a separate connection to `address` (`host:port`).
    pub fn dial(&self, address: String) -> BoxFuture<'static, io::Result<BoxedIo>> {
        (self.dial)(address)
    }

    /// Returns the channel to `address` (`host:port`). It connects on first use, and again after a failure.
    pub fn get(&self, address: &str, kind: ChannelKind) -> Result<Channel, tonic::transport::Error> {
        let mut channels = self.open.lock();
        if let Some(channel) = channels.get(&(address.to_string(), kind)) {
            return Ok(channel.clone());
        }
        let endpoint = Endpoint::from_shared(format!("http://{address}"))?
            .http2_keep_alive_interval(KEEP_ALIVE)
            .keep_alive_timeout(KEEP_ALIVE)
            .keep_alive_while_idle(true)
            // With the default windows of 64 KiB, a chunk of a snapshot takes 8 round trips.
            .initial_stream_window_size(4 << 20)
            .initial_connection_window_size(8 << 20);
        let dial = self.dial.clone();
        let connect = move |uri| {
            let dialing = dial(authority(&uri));
            async move { dialing.await.map(TokioIo::new) }
        };
        let channel = endpoint.connect_with_connector_lazy(tower::service_fn(connect));
        channels.insert((address.to_string(), kind), channel.clone());
        Ok(channel)
    }

    /// Makes the next call open a new connection. Calls in progress are not affected.
    pub fn evict(&self, address: &str, kind: ChannelKind) {
        self.open.lock().remove(&(address.to_owned(), kind));
    }

    /// Drops the connections to addresses that no longer belong to a member.
    pub fn retain(&self, addresses: &[String]) {
        self.open.lock().retain(|(address, _), _| addresses.contains(address));
    }
}

fn authority(uri: &Uri) -> String {
    uri.authority().map(|authority| authority.as_str().to_owned()).unwrap_or_default()
}

/// Connects to `address` (`host:port`), with timeouts that detect a dead peer.
pub async fn connect_tcp(address: String) -> io::Result<TcpStream> {
    let addresses = tokio::time::timeout(RESOLVE_TIMEOUT, SYSTEM_RESOLVER.resolve(&address)).await??;
    let stream = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(addresses.as_slice())).await??;
    SYSTEM_RESOLVER.track_connection(&address, &stream)?;
    stream.set_nodelay(true)?;
    enable_keepalive(&stream)?;
    Ok(stream)
}

/// Lets the kernel close a connection whose other end acknowledges neither data nor the probes of an idle connection.
pub fn enable_keepalive(stream: &TcpStream) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    sockopt::set_tcp_user_timeout(stream, USER_TIMEOUT_MS)?;
    sockopt::set_tcp_keepidle(stream, PROBE_INTERVAL)?;
    sockopt::set_tcp_keepintvl(stream, PROBE_INTERVAL)?;
    Ok(sockopt::set_socket_keepalive(stream, true)?)
}

/// Returns why a call has failed. The outer causes of a broken connection only say "transport error".
pub fn root_cause(status: &Status) -> String {
    let causes = std::iter::successors(status.source(), |&cause| cause.source());
    causes.last().map_or_else(|| status.message().to_owned(), ToString::to_string)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_kernel_watches_a_connection() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = connect_tcp(listener.local_addr().unwrap().to_string()).await.unwrap();
        assert!(stream.nodelay().unwrap() && sockopt::socket_keepalive(&stream).unwrap());
        assert_eq!(sockopt::tcp_keepidle(&stream).unwrap(), PROBE_INTERVAL);
        #[cfg(target_os = "linux")]
        assert_eq!(sockopt::tcp_user_timeout(&stream).unwrap(), USER_TIMEOUT_MS);
    }
}
