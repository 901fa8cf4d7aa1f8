//! What the calls in progress on one listener may use. Each listener has its own, so that clients cannot take the room
//! that Milvus' processes need for timestamps and flushes.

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

pub(super) struct ListenerBudgets {
    pub(super) calls: Semaphore,
    listings: Semaphore,
    /// For each route, so that changes that are held up delay no read.
    executing: [Semaphore; 4],
    /// Bytes of requests, and of the replies of listings.
    pub(super) bytes: Arc<Semaphore>,
    /// Bytes of other large replies that are not sent yet.
    pub(super) replies: Arc<Semaphore>,
    /// Bytes of the lists of decoded requests.
    pub(super) decoded: Arc<Semaphore>,
    /// Bytes of compressed requests, once they are plain.
    pub(super) inflating: Arc<Semaphore>,
}

impl ListenerBudgets {
    pub(super) fn new(inflating_bytes: usize) -> Self {
        ListenerBudgets {
            calls: Semaphore::new(CALLS_IN_FLIGHT_MAX),
            listings: Semaphore::new(limits::LISTINGS_IN_PROGRESS_MAX),
            executing: std::array::from_fn(|_| Semaphore::new(EXECUTING_MAX)),
            bytes: Arc::new(Semaphore::new(limits::CALL_BYTES_IN_FLIGHT_MAX)),
            replies: Arc::new(Semaphore::new(limits::CALL_BYTES_IN_FLIGHT_MAX)),
            decoded: Arc::new(Semaphore::new(limits::CALL_BYTES_IN_FLIGHT_MAX)),
            inflating: Arc::new(Semaphore::new(inflating_bytes)),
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
