//! Dedicated threads for TLS handshakes. A handshake costs milliseconds before the peer is authenticated, so it must
//! not run on the Raft or RPC threads. Each listener has its own thread, so it cannot delay another listener.

use std::io;
use std::sync::OnceLock;

use roost_config::LinkKind;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;

/// For the connections that Raft opens.
pub(super) static RAFT_THREAD: HandshakeThread = HandshakeThread(OnceLock::new());
static LISTENER_THREADS: [HandshakeThread; 4] = [const { HandshakeThread(OnceLock::new()) }; 4];

/// The thread is started lazily by the first handshake.
pub(super) struct HandshakeThread(OnceLock<io::Result<Runtime>>);

pub(super) fn for_listener(kind: LinkKind) -> &'static HandshakeThread {
    let [client, internal, peer, other] = &LISTENER_THREADS;
    match kind {
        LinkKind::Client => client,
        LinkKind::Internal => internal,
        LinkKind::Peer => peer,
        _ => other,
    }
}

impl HandshakeThread {
    /// Dropping the future cancels the handshake. The socket stays registered with the runtime that opened it.
    pub async fn run<T: Send + 'static>(
        &self,
        handshake: impl Future<Output = io::Result<T>> + Send + 'static,
    ) -> io::Result<T> {
        let runtime = self.0.get_or_init(|| Builder::new_multi_thread().worker_threads(1).thread_name("tls").build());
        let runtime = runtime.as_ref().map_err(|error| io::Error::other(format!("no thread for TLS: {error}")))?;
        let mut tasks = JoinSet::new();
        tasks.spawn_on(handshake, runtime.handle());
        tasks.join_next().await.ok_or(io::ErrorKind::Interrupted)??
    }
}
