//! How many calls may be in progress on one listener. Each listener has its own places, so that clients cannot take
//! those that Milvus' processes need for timestamps and flushes. Their bytes are in the [budget](crate::budget).

use std::sync::Arc;

use tokio::sync::Semaphore;

use super::dispatch::Side;
use super::methods::Method;
use crate::limits;

/// Maximum number of unary calls in progress on one listener, including waiting ones. Further calls fail at once with
/// code 8. Clients then wait and retry, which is better than a queue that outlives their deadlines.
pub(super) const CALLS_IN_FLIGHT_MAX: usize = 8192;
/// Maximum number of clients' calls of one route that are being executed. A handler holds rows, such as a schema, that
/// no budget of bytes counts. The others wait with only their requests.
pub(super) const EXECUTING_MAX: usize = 128;
/// Each takes a thread, and a decoder of up to 16 MiB.
const INFLATING_MAX: usize = 3;

pub(super) struct ListenerBudgets {
    pub(super) calls: Semaphore,
    listings: Semaphore,
    /// For each route, so that changes that are held up delay no read.
    executing: [Semaphore; 4],
    /// Turns to inflate a compressed request.
    pub(super) inflating: Arc<Semaphore>,
}

impl ListenerBudgets {
    pub(super) fn new() -> Self {
        ListenerBudgets {
            calls: Semaphore::new(CALLS_IN_FLIGHT_MAX),
            listings: Semaphore::new(limits::LISTINGS_IN_PROGRESS_MAX),
            executing: std::array::from_fn(|_| Semaphore::new(EXECUTING_MAX)),
            inflating: Arc::new(Semaphore::new(INFLATING_MAX)),
        }
    }

    /// Returns the queue in which a call waits for its turn, if it must, and what the calls there are.
    pub(super) fn queue(&self, side: Side, method: &Method) -> Option<(&Semaphore, &'static str)> {
        match (method.listing, side) {
            (true, _) => Some((&self.listings, "listings")),
            (false, Side::Client) => Some((self.executing.get(method.route as usize)?, "calls in progress")),
            (false, Side::Internal) => None,
        }
    }
}
