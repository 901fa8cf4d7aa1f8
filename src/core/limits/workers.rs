//! Limits of the leader's work for Milvus' nodes.

use std::time::Duration;

/// Concurrent appends of one broadcast, and concurrent appends on one stream.
pub const APPENDS_AT_ONCE: usize = 64;
/// Pause after a broadcast made no progress. It doubles from the minimum to the maximum, and a change of assignments
/// ends it early.
pub const BROADCAST_RETRY_MIN: Duration = Duration::from_millis(10);
pub const BROADCAST_RETRY_MAX: Duration = Duration::from_secs(10);
/// Total size of messages in flight to nodes. A larger message is sent alone.
pub const BROADCAST_COPY_BYTES_AT_ONCE: usize = 64 << 20;
/// Time that is left to the caller when a change is answered although some logs or proxies do not have it.
pub const CHANGE_BARRIER_MARGIN: Duration = Duration::from_millis(200);
/// Interval between checks whether the rows of a truncated collection are deleted.
pub const TRUNCATED_LOOK: Duration = Duration::from_millis(50);
/// Latest messages about a collection that a change waits for. The logs contain earlier messages by then.
pub const BROADCASTS_HEARD: usize = 64;

/// AssignmentDiscover streams on one node. Each Milvus process has one.
pub const ASSIGNMENT_LISTENERS_MAX: usize = 10_000;
/// Maximum time for a streaming node to connect and to return its status.
pub const NODE_STATUS_WAIT: Duration = Duration::from_secs(3);
/// Pause before a channel is assigned again after a node failed to open it. It doubles from the minimum to the maximum
/// (Milvus: streaming.walBalancer.backoffInitialInterval, .backoffMaxInterval).
pub const ASSIGN_RETRY_MIN: Duration = Duration::from_millis(10);
pub const ASSIGN_RETRY_MAX: Duration = Duration::from_secs(5);
/// How long a failed node is avoided. The time doubles from the minimum to the maximum with each further failure.
pub const NODE_AVOIDED_MIN: Duration = Duration::from_secs(1);
pub const NODE_AVOIDED_MAX: Duration = Duration::from_secs(60);
/// Pause of the balancer after an error of the log or the tables.
pub const BALANCER_RETRY: Duration = Duration::from_millis(100);

/// Interval between requests for a query node's data (Milvus: queryCoord.distPullInterval), and the interval while a
/// change is expected.
pub const DISTRIBUTION_INTERVAL: Duration = Duration::from_millis(500);
pub const DISTRIBUTION_INTERVAL_AWAITED: Duration = Duration::from_millis(50);
/// Maximum time for calls that load data, which last until the data is loaded. They end earlier if the node fails.
pub const QUERY_NODE_LOAD_WAIT: Duration = Duration::from_secs(1800);
/// Maximum time for all other calls to query nodes (Milvus: 5 seconds).
pub const QUERY_NODE_CALL_WAIT: Duration = Duration::from_secs(10);
/// Pause after a query node failed to execute a request. It doubles from the minimum to the maximum.
pub const SERVING_RETRY_MIN: Duration = Duration::from_millis(200);
pub const SERVING_RETRY_MAX: Duration = Duration::from_secs(10);
/// Interval between checks of all loaded collections, in case an event was missed.
pub const SERVING_ROUND: Duration = Duration::from_secs(60);
/// Minimum interval between updates of checkpoints, which change all the time. Readers need them to remove old deletes.
pub const SERVING_POSITIONS_INTERVAL: Duration = Duration::from_secs(30);
/// Maximum time that ReleasePartitions waits for nodes, and a new partition for delegators (Milvus: 30 seconds).
pub const SERVING_CHANGE_WAIT: Duration = Duration::from_secs(30);

/// Pause of the leader after an error of the log or the tables.
pub const TASKS_RETRY: Duration = Duration::from_millis(500);
/// Maximum time for a data node to connect and to answer. Milvus allows ten minutes, because it tries only once.
pub const DATA_NODE_WAIT: Duration = Duration::from_secs(20);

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
/// Maximum time that a change of the catalogue waits for proxies to process its invalidations. Changes do not wait for
/// a proxy that has not answered for this long.
pub const PROXIES_CONFIRM_WAIT: Duration = Duration::from_secs(3);
/// Pause after a call to a proxy failed. It doubles from the minimum to the maximum.
pub const PROXY_RETRY_MIN: Duration = Duration::from_millis(50);
pub const PROXY_RETRY_MAX: Duration = Duration::from_secs(3);
