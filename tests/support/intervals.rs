//! Records timestamp and id allocations with their request and response times, to check that the allocated numbers are
//! unique and increase in real-time order.

use std::sync::{Arc, Mutex};
use std::time::Instant;

/// A successful request for `count` consecutive numbers.
#[derive(Clone, Debug)]
pub struct Allocation {
    pub sent_at: Instant,
    pub received_at: Instant,
    pub first: u64,
    pub count: u32,
    /// The name of the caller, for messages.
    pub caller: String,
}

impl Allocation {
    fn end(&self) -> u64 {
        self.first + u64::from(self.count)
    }
}

/// All allocated numbers, in no particular order.
#[derive(Clone, Default)]
pub struct AllocationHistory(Arc<Mutex<Vec<Allocation>>>);

impl AllocationHistory {
    pub fn add(&self, alloc: Allocation) {
        self.0.lock().unwrap().push(alloc);
    }

    pub fn count(&self) -> usize {
        self.0.lock().unwrap().len()
    }

    /// Returns the number of requests sent after `after` by callers whose name starts with `caller`.
    pub fn since(&self, after: Instant, caller: &str) -> usize {
        let alloc = self.0.lock().unwrap();
        alloc.iter().rev().filter(|alloc| alloc.sent_at > after && alloc.caller.starts_with(caller)).count()
    }

    /// Asserts that no number was allocated twice.
    pub fn assert_unique(&self) {
        let mut alloc = self.0.lock().unwrap().clone();
        alloc.sort_by_key(|alloc| alloc.first);
        for pair in alloc.windows(2) {
            assert!(pair[0].end() <= pair[1].first, "allocated twice:\n{:?}\n{:?}", pair[0], pair[1]);
        }
    }

    /// Asserts that a request sent after another one was answered got greater numbers.
    pub fn assert_ordered(&self) {
        let mut by_sent = self.0.lock().unwrap().clone();
        let mut by_received = by_sent.clone();
        by_sent.sort_by_key(|alloc| alloc.sent_at);
        by_received.sort_by_key(|alloc| alloc.received_at);
        let mut completed = by_received.iter().peekable();
        let mut greatest: Option<&Allocation> = None;
        for alloc in &by_sent {
            while let Some(earlier) = completed.next_if(|earlier| earlier.received_at < alloc.sent_at) {
                if greatest.is_none_or(|greatest| greatest.end() < earlier.end()) {
                    greatest = Some(earlier);
                }
            }
            if let Some(earlier) = greatest {
                assert!(earlier.end() <= alloc.first, "numbers decreased:\n{earlier:?}\n{alloc:?}");
            }
        }
    }
}
