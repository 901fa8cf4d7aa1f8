//! Queues the password checks of each address. An address has one check at a time in the queue of all, so a caller
//! that sends wrong passwords delays other addresses by one check and takes none of their places.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Semaphore;

/// Checks of one address that may wait; further ones are rejected.
const WAITING_MAX: usize = 256;

#[derive(Default)]
pub struct Turns {
    queues: Mutex<HashMap<String, Queue>>,
}

struct Queue {
    length: usize,
    turn: Arc<Semaphore>,
}

/// A check in the queue of its address.
struct Place<'a> {
    turns: &'a Turns,
    address: &'a str,
    turn: Arc<Semaphore>,
}

impl Turns {
    /// Runs `check` after the earlier checks of this address. Returns `None` if too many of them wait.
    pub async fn run<T>(&self, address: &str, check: impl Future<Output = T>) -> Option<T> {
        let place = self.enter(address)?;
        let _turn = place.turn.acquire().await.ok()?;
        Some(check.await)
    }

    fn enter<'a>(&'a self, address: &'a str) -> Option<Place<'a>> {
        let mut queues = self.queues.lock();
        let new = || Queue { length: 0, turn: Arc::new(Semaphore::new(1)) };
        let queue = queues.entry(address.to_owned()).or_insert_with(new);
        if queue.length >= WAITING_MAX {
            return None;
        }
        queue.length += 1;
        Some(Place { turns: self, address, turn: queue.turn.clone() })
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut queues = self.turns.queues.lock();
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
        let turns = Turns::default();
        let mut flood: Vec<_> = (0..WAITING_MAX).map(|_| Box::pin(turns.run("10.0.0.1", pending::<u8>()))).collect();
        assert!(flood.iter_mut().all(|check| check.now_or_never().is_none()));
        assert_eq!(turns.run("10.0.0.1", ready(1)).now_or_never(), Some(None));
        assert_eq!(turns.run("10.0.0.2", ready(2)).now_or_never(), Some(Some(2)));
        flood.truncate(1);
        assert_eq!(turns.run("10.0.0.1", ready(3)).now_or_never(), None, "it waits for its turn");
        drop(flood);
        assert!(turns.queues.lock().is_empty());
    }
}
