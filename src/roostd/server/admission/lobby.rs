//! Bounds the calls that need no password, while their requests arrive.
//!
//! A full lobby evicts its oldest call. Refusing the newest instead would let idle callers lock out everybody, whereas
//! an honest call leaves within moments.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::sync::oneshot;

pub struct Lobby {
    capacity: usize,
    entries: Mutex<Entries>,
}

#[derive(Default)]
struct Entries {
    last: u64,
    /// Dropping a sender evicts its call.
    by_age: BTreeMap<u64, oneshot::Sender<()>>,
}

/// An entry of a lobby, until it is dropped.
struct Ticket<'l>(&'l Lobby, u64);

impl Lobby {
    pub fn new(capacity: usize) -> Self {
        Lobby { capacity, entries: Mutex::default() }
    }

    /// Runs `work`. Returns `None` if it is evicted first.
    pub async fn during<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let (evict, eviction) = oneshot::channel();
        let _ticket = self.enter(evict);
        tokio::select! {
            done = work => Some(done),
            _ = eviction => None,
        }
    }

    fn enter(&self, evict: oneshot::Sender<()>) -> Ticket<'_> {
        let mut entries = self.entries.lock();
        if entries.by_age.len() >= self.capacity {
            entries.by_age.pop_first();
        }
        entries.last += 1;
        let number = entries.last;
        entries.by_age.insert(number, evict);
        Ticket(self, number)
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        self.0.entries.lock().by_age.remove(&self.1);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_full_lobby_ends_its_oldest_call() {
        let lobby = Lobby::new(2);
        let mut calls = [(); 3].map(|()| Box::pin(lobby.during(std::future::pending::<()>())));
        assert_eq!(calls.each_mut().map(|call| call.now_or_never()), [None; 3]);
        assert_eq!(calls.each_mut().map(|call| call.now_or_never()), [Some(None), None, None]);
        drop(calls);
        assert!(lobby.entries.lock().by_age.is_empty());
    }
}
