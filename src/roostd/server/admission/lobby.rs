//! Bounds what callers hold before they have shown a password: connections, and small requests that are still arriving.
//!
//! A full lobby evicts its oldest entry. Refusing the newest instead would let idle callers lock out everybody, whereas
//! a caller with a password leaves within moments.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::FutureExt;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tonic::transport::server::TcpConnectInfo;

/// The two ends of a connection.
type Ends = (Option<SocketAddr>, Option<SocketAddr>);

pub struct Lobby {
    capacity: usize,
    entries: Mutex<Entries>,
}

#[derive(Default)]
struct Entries {
    last: u64,
    by_age: BTreeMap<u64, (Option<Ends>, oneshot::Sender<()>)>,
    by_ends: HashMap<Ends, u64>,
}

impl Entries {
    fn remove(&mut self, number: u64) -> Option<oneshot::Sender<()>> {
        let (ends, evict) = self.by_age.remove(&number)?;
        if let Some(ends) = ends.filter(|ends| self.by_ends.get(ends) == Some(&number)) {
            self.by_ends.remove(&ends);
        }
        Some(evict)
    }
}

/// An entry of a lobby, until it is dropped.
pub struct Ticket {
    lobby: Arc<Lobby>,
    number: u64,
    /// `None` once the entry has left the lobby.
    eviction: Option<oneshot::Receiver<()>>,
    is_evicted: bool,
}

impl Lobby {
    pub fn new(capacity: usize) -> Arc<Self> {
        Arc::new(Lobby { capacity, entries: Mutex::default() })
    }

    /// Adds a connection, or a request if there is none.
    pub fn enter(self: &Arc<Self>, connection: Option<&TcpConnectInfo>) -> Ticket {
        let (evict, eviction) = oneshot::channel();
        let mut entries = self.entries.lock();
        let oldest = entries.by_age.keys().next().copied().filter(|_| entries.by_age.len() >= self.capacity);
        if let Some(evict) = oldest.and_then(|oldest| entries.remove(oldest)) {
            // Its holder may be leaving anyway.
            let _ = evict.send(());
        }
        entries.last += 1;
        let (number, ends) = (entries.last, connection.map(ends));
        entries.by_age.insert(number, (ends, evict));
        entries.by_ends.extend(ends.map(|ends| (ends, number)));
        Ticket { lobby: self.clone(), number, eviction: Some(eviction), is_evicted: false }
    }

    /// Lets a connection out of the lobby for good, because a call on it was authenticated.
    pub fn release(&self, connection: &TcpConnectInfo) {
        let mut entries = self.entries.lock();
        if let Some(number) = entries.by_ends.get(&ends(connection)).copied() {
            entries.remove(number);
        }
    }
}

fn ends(connection: &TcpConnectInfo) -> Ends {
    (connection.local_addr(), connection.remote_addr())
}

impl Ticket {
    /// Returns whether the entry was evicted, and wakes the task when that happens.
    pub fn is_evicted(&mut self, context: &mut Context<'_>) -> bool {
        if let Some(Poll::Ready(told)) = self.eviction.as_mut().map(|eviction| eviction.poll_unpin(context)) {
            (self.eviction, self.is_evicted) = (None, told.is_ok());
        }
        self.is_evicted
    }

    /// Runs `work`. Returns `None` if the entry is evicted first.
    pub async fn during<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        let evicted =
            std::future::poll_fn(|context| if self.is_evicted(context) { Poll::Ready(()) } else { Poll::Pending });
        tokio::select! {
            done = work => Some(done),
            () = evicted => None,
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.lobby.entries.lock().remove(self.number);
    }
}

#[cfg(test)]
mod tests {
    use futures::StreamExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;
    use tonic::transport::server::Connected;

    use super::*;
    use crate::server::Listener;

    #[tokio::test]
    async fn a_full_lobby_ends_the_oldest_connection_that_has_shown_no_password() {
        let lobby = Lobby::new(2);
        let listener = Listener::bind("127.0.0.1:0".parse().unwrap()).await.unwrap().with_lobby(lobby.clone());
        let address = listener.address().unwrap();
        let mut incoming = std::pin::pin!(listener.incoming());
        let (mut callers, mut accepted) = (Vec::new(), Vec::new());
        for number in 0..4 {
            callers.push(TcpStream::connect(address).await.unwrap());
            callers[number].write_all(b"x").await.unwrap();
            accepted.push(incoming.next().await.unwrap().unwrap());
            if number == 0 {
                lobby.release(&accepted[0].connect_info());
            }
        }
        let mut alive = Vec::new();
        for connection in &mut accepted {
            alive.push(connection.read_u8().await.is_ok());
        }
        assert_eq!(alive, [true, false, true, true]);
        drop(accepted);
        let entries = lobby.entries.lock();
        assert!(entries.by_age.is_empty() && entries.by_ends.is_empty());
    }
}
