//! Limits that protect the server: timeouts, and the sizes of requests, queues and messages.

use std::time::Duration;

/// How long a call without a deadline may take to find a leader and commit. A failover takes about a second, so this
/// outlasts several in a row.
pub const CALL_TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);
/// Upper bound on a call's timeout. An open call keeps its own and all later replies in the deduplication table. Only a
/// committed but unfinished change is awaited longer, in rounds of this length.
pub const CALL_TIMEOUT_MAX: Duration = Duration::from_secs(60);
/// Maximum size of a request on the client and internal listeners. Schemas are smaller than a megabyte. Milvus' default
/// for clients is 64 MiB, but that is for vectors, which are not sent here.
pub const MESSAGE_BYTES_MAX: usize = 16 << 20;
/// Maximum token buckets on a node; a database or collection has one per rate type. Full buckets are not stored.
/// Milvus' default of 64 databases needs a few hundred buckets of 48 bytes.
pub const QUOTA_BUCKETS_MAX: usize = 65_536;
/// Ping interval for idle connections. A connection is closed if a ping gets no reply within [`KEEPALIVE_TIMEOUT`].
pub const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(30);
pub const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);
/// Keep-alive for peer connections, where a dead connection must be detected within about one election.
pub const PEER_KEEPALIVE_INTERVAL: Duration = Duration::from_millis(500);
pub const PEER_KEEPALIVE_TIMEOUT: Duration = Duration::from_millis(1000);
/// Exponential backoff between attempts to reach the leader. A leader change ends the wait early.
pub const LEADER_BACKOFF_MIN: Duration = Duration::from_millis(10);
pub const LEADER_BACKOFF_MAX: Duration = Duration::from_millis(200);

/// Maximum timestamps per request: one millisecond's worth, as in Milvus. With more, a single request could push the
/// TSO's upper bound far ahead.
pub const TIMESTAMPS_PER_REQUEST_MAX: u32 = 1 << 18;
/// Maximum time that a write waits for a new leader to verify its wall clock. The write then fails, and the caller
/// looks for the leader again.
pub const CLOCK_VERIFY_TIMEOUT: Duration = Duration::from_millis(250);
/// Maximum collections or partitions per request, as each needs a lookup. Equals the default cluster-wide limit.
pub const NAMES_PER_REQUEST_MAX: usize = 65_536;
/// Maximum collections per flush request, as each needs a lookup.
pub const COLLECTIONS_PER_FLUSH: usize = 4096;
/// Collections in one page of a listing. With long names, more would exceed [`MESSAGE_BYTES_MAX`].
pub const LIST_PAGE_SIZE: usize = 1024;

/// Maximum size of a reply. The listing of 65,536 collections with the longest names fits.
pub const REPLY_BYTES_MAX: usize = 64 << 20;
