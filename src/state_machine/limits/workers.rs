//! Limits on the leader's calls to Milvus nodes.

use std::time::Duration;

/// A waiting call stops this long before its deadline, to leave time for sending the response.
pub const REPLY_DEADLINE_MARGIN: Duration = Duration::from_millis(200);

/// Timeout for connecting to a streaming node and fetching its status.
pub const NODE_STATUS_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum proxies that receive invalidations and rates. Each needs a connection and a task. A few dozen is typical.
pub const PROXIES_MAX: usize = 256;
/// Maximum pending cache invalidations per proxy. Beyond this, the proxy's whole cache is invalidated.
pub const PROXY_INVALIDATIONS_MAX: usize = 4096;
/// Concurrent calls to one proxy.
pub const PROXY_CONCURRENCY: usize = 16;
/// Maximum collections in one node's metrics. Exceeds the default cluster-wide limit.
pub const NODE_COLLECTIONS_MAX: usize = 131_072;
/// Timeout for a call to a proxy, including the time to connect. Milvus allows 3 seconds.
pub const PROXY_CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for a proxy to reload all grants, which takes longer the more grants there are.
pub const PROXY_POLICY_TIMEOUT: Duration = Duration::from_secs(12);
/// DDL stops waiting for a proxy that has not acknowledged a cache invalidation for this long. This exceeds Milvus'
/// session TTL of 15 s, so a hung proxy has lost its session by then.
pub const PROXY_ACK_TIMEOUT: Duration = Duration::from_secs(20);
/// Exponential backoff after a failed call to a proxy.
pub const PROXY_BACKOFF_MIN: Duration = Duration::from_millis(50);
pub const PROXY_BACKOFF_MAX: Duration = Duration::from_secs(3);
