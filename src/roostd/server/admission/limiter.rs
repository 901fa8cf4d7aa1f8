//! Limits the number of unauthenticated calls whose requests are still being received.
//!
//! A full limiter evicts its oldest call. Rejecting the newest would let idle callers lock everybody out, and a
//! legitimate call finishes quickly anyway.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::sync::oneshot;

pub struct EvictingLimiter {
    capacity: usize,
    entries: Mutex<Entries>,
}

#[derive(Default)]
struct Entries {
    last_id: u64,
    /// Dropping a sender evicts its call.
    by_age: BTreeMap<u64, oneshot::Sender<()>>,
}

/// Removes the entry with this id when dropped.
struct EntryGuard<'l>(&'l EvictingLimiter, u64);

impl EvictingLimiter {
    pub fn new(capacity: usize) -> Self {
        EvictingLimiter { capacity, entries: Mutex::default() }
    }

    /// Runs `work`. Returns `None` if it is evicted first.
    pub async fn run<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let (evict, eviction) = oneshot::channel();
        let _guard = self.enter(evict);
        tokio::select! {
            output = work => Some(output),
            _ = eviction => None,
        }
    }

    fn enter(&self, evict: oneshot::Sender<()>) -> EntryGuard<'_> {
        let mut entries = self.entries.lock();
        if entries.by_age.len() >= self.capacity {
            entries.by_age.pop_first();
        }
        entries.last_id += 1;
        let id = entries.last_id;
        entries.by_age.insert(id, evict);
        EntryGuard(self, id)
    }
}

impl Drop for EntryGuard<'_> {
    fn drop(&mut self) {
        self.0.entries.lock().by_age.remove(&self.1);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_full_limiter_evicts_its_oldest_call() {
        let limiter = EvictingLimiter::new(2);
        let mut calls = [(); 3].map(|()| Box::pin(limiter.run(std::future::pending::<()>())));
        assert_eq!(calls.each_mut().map(|call| call.now_or_never()), [None; 3]);
        assert_eq!(calls.each_mut().map(|call| call.now_or_never()), [Some(None), None, None]);
        drop(calls);
        assert!(limiter.entries.lock().by_age.is_empty());
    }
}
