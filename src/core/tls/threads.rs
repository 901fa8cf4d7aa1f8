//! The threads on which handshakes run. A handshake costs milliseconds before anything is known of the other side, so
//! none runs on Raft's thread or beside calls. Each listener has its own thread, and cannot delay another.

use std::io;
use std::sync::OnceLock;

use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;

use crate::config::LinkKind;

/// For the connections that Raft opens.
pub(super) static OF_RAFT: HandshakeThread = HandshakeThread(OnceLock::new());
static LISTENERS: [HandshakeThread; 4] = [const { HandshakeThread(OnceLock::new()) }; 4];

/// It starts with its first handshake.
pub(super) struct HandshakeThread(OnceLock<io::Result<Runtime>>);

pub(super) fn of_listener(kind: LinkKind) -> &'static HandshakeThread {
    let [client, internal, peer, other] = &LISTENERS;
    match kind {
        LinkKind::Client => client,
        LinkKind::Internal => internal,
        LinkKind::Peer => peer,
        _ => other,
    }
}

impl HandshakeThread {
    /// Dropping the future cancels the handshake. Its socket stays with the runtime that has opened it.
    pub async fn run<T: Send + 'static>(
        &self,
        handshake: impl Future<Output = io::Result<T>> + Send + 'static,
    ) -> io::Result<T> {
        let runtime = self.0.get_or_init(|| Builder::new_multi_thread().worker_threads(1).thread_name("tls").build());
        let runtime = runtime.as_ref().map_err(|error| io::Error::other(format!("no thread for TLS: {error}")))?;
        let mut running = JoinSet::new();
        running.spawn_on(handshake, runtime.handle());
        running.join_next().await.ok_or(io::ErrorKind::Interrupted)??
    }
}
