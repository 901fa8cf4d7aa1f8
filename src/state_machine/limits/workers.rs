//! Limits of the leader's work for Milvus' nodes.

use std::time::Duration;

/// Time for the answer of a call that has waited in vain.
pub const CHANGE_BARRIER_MARGIN: Duration = Duration::from_millis(200);

/// Maximum time for a streaming node to connect and to return its status.
pub const NODE_STATUS_WAIT: Duration = Duration::from_secs(3);

/// Proxies that receive invalidations and rates. Each needs a connection and a task. Milvus clusters have some dozens.
pub const PROXIES_MAX: usize = 256;
/// Pending invalidations of a proxy. With more, its whole cache is invalidated.
pub const PROXY_STALE_MAX: usize = 4096;
/// Concurrent calls to one proxy.
pub const PROXY_CALLS_AT_ONCE: usize = 16;
/// Collections in a node's metrics. By default, clusters do not have so many.
pub const NODE_COLLECTIONS_MAX: usize = 131_072;
/// Maximum time for a proxy to connect and to answer. Milvus allows 3 seconds.
pub const PROXY_CALL_WAIT: Duration = Duration::from_secs(3);
/// The same for reading all grants again, which takes longer the more there are.
pub const PROXY_POLICY_WAIT: Duration = Duration::from_secs(12);
/// Changes do not wait for a proxy that has left an invalidation unconfirmed for this long. It is longer than Milvus'
/// session of 15 s, so a proxy that hangs is gone by then.
pub const PROXIES_CONFIRM_WAIT: Duration = Duration::from_secs(20);
/// Pause after a call to a proxy failed. It doubles from the minimum to the maximum.
pub const PROXY_RETRY_MIN: Duration = Duration::from_millis(50);
pub const PROXY_RETRY_MAX: Duration = Duration::from_secs(3);
