//! Concurrency limits per listener. Each listener has its own permits, so that clients cannot starve the timestamp and
//! flush calls of Milvus processes. Memory is limited separately by the [budget](crate::budget).

use std::sync::Arc;

use tokio::sync::Semaphore;

use super::active_call::ListenerKind;
use super::methods::MethodInfo;
use crate::limits;

/// Maximum number of running or queued unary calls per listener. Further calls fail at once with Milvus' rate limit
/// error. Clients then back off and retry, which is better than a queue that outlives their deadlines.
pub(super) const CALLS_IN_FLIGHT_MAX: usize = 8192;
/// Maximum number of executing client calls per route. Handlers load data, such as schemas, that the memory budget does
/// not track. Queued calls hold only their requests.
pub(super) const EXECUTING_MAX: usize = 128;
/// Each decompression takes a thread and a decoder of up to 16 MiB.
const DECOMPRESSIONS_MAX: usize = 3;

pub(super) struct ListenerPermits {
    pub(super) calls: Semaphore,
    listings: Semaphore,
    /// One semaphore per `MethodRoute`, so that stalled writes do not delay reads.
    executing: [Semaphore; 4],
    pub(super) decompression: Arc<Semaphore>,
}

impl ListenerPermits {
    pub(super) fn new() -> Self {
        ListenerPermits {
            calls: Semaphore::new(CALLS_IN_FLIGHT_MAX),
            listings: Semaphore::new(limits::LISTINGS_IN_PROGRESS_MAX),
            executing: std::array::from_fn(|_| Semaphore::new(EXECUTING_MAX)),
            decompression: Arc::new(Semaphore::new(DECOMPRESSIONS_MAX)),
        }
    }

    /// Returns the semaphore that the call must acquire, if any, and its label for error messages.
    pub(super) fn queue(&self, side: ListenerKind, method: &MethodInfo) -> Option<(&Semaphore, &'static str)> {
        if method.listing {
            return Some((&self.listings, "listings"));
        }
        (side == ListenerKind::Client).then_some((self.executing.get(method.route as usize)?, "calls in progress"))
    }
}
