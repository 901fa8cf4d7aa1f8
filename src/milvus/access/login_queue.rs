//! Serializes password checks per client address. Each address has at most one check in the hasher's shared queue, so a
//! client that sends wrong passwords delays other addresses by only one check and cannot fill that queue.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Semaphore;

/// Maximum number of queued checks per address; further checks are rejected.
const QUEUE_LENGTH_MAX: usize = 256;

#[derive(Default)]
pub struct LoginQueues {
    queues: Mutex<HashMap<String, Queue>>,
}

struct Queue {
    length: usize,
    semaphore: Arc<Semaphore>,
}

/// A position in an address's queue, released on drop.
struct QueueSlot<'a> {
    owner: &'a LoginQueues,
    address: &'a str,
    semaphore: Arc<Semaphore>,
}

impl LoginQueues {
    /// Runs `check` after the earlier checks of this address. Returns `None` if its queue is full.
    pub async fn run<T>(&self, address: &str, check: impl Future<Output = T>) -> Option<T> {
        let slot = self.enqueue(address)?;
        let _permit = slot.semaphore.acquire().await.ok()?;
        Some(check.await)
    }

    fn enqueue<'a>(&'a self, address: &'a str) -> Option<QueueSlot<'a>> {
        let mut queues = self.queues.lock();
        let new = || Queue { length: 0, semaphore: Arc::new(Semaphore::new(1)) };
        let queue = queues.entry(address.to_owned()).or_insert_with(new);
        if queue.length >= QUEUE_LENGTH_MAX {
            return None;
        }
        queue.length += 1;
        Some(QueueSlot { owner: self, address, semaphore: queue.semaphore.clone() })
    }
}

impl Drop for QueueSlot<'_> {
    fn drop(&mut self) {
        let mut queues = self.owner.queues.lock();
        match queues.get_mut(self.address) {
            Some(queue) if queue.length > 1 => queue.length -= 1,
            _ => drop(queues.remove(self.address)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_full_queue_delays_only_its_own_address() {
        let queues = LoginQueues::default();
        let mut flood: Vec<_> =
            (0..QUEUE_LENGTH_MAX).map(|_| Box::pin(queues.run("10.0.0.1", pending::<u8>()))).collect();
        assert!(flood.iter_mut().all(|check| check.now_or_never().is_none()));
        assert_eq!(queues.run("10.0.0.1", ready(1)).now_or_never(), Some(None));
        assert_eq!(queues.run("10.0.0.2", ready(2)).now_or_never(), Some(Some(2)));
        flood.truncate(1);
        assert_eq!(queues.run("10.0.0.1", ready(3)).now_or_never(), None, "it waits for its turn");
        drop(flood);
        assert!(queues.queues.lock().is_empty());
    }
}
