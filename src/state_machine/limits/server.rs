//! Limits that protect the server: calls, queues, messages and times, each with its reason.

use std::time::Duration;

/// Time for a call without a deadline to find a leader and be committed. A fail-over takes about a second, so this
/// outlasts several in a row.
pub const CALL_TIME_DEFAULT: Duration = Duration::from_secs(10);
/// Longer deadlines are reduced to this. An open call keeps its stored reply and those of all later calls in the log.
/// Only an unfinished change is awaited longer, in rounds of this length.
pub const CALL_TIME_MAX: Duration = Duration::from_secs(60);
/// Maximum size of a request on the client and internal listeners. Schemas are smaller than a megabyte. Milvus' default
/// for clients is 64 MiB, but that is for vectors, which are not sent here.
pub const MESSAGE_BYTES_MAX: usize = 16 << 20;
/// Token buckets of databases and collections on a node, one for each kind of rate. Full buckets are not stored.
/// Milvus' default of 64 databases needs some hundreds of buckets of 48 bytes.
pub const QUOTA_BUCKETS_MAX: usize = 65_536;
/// Interval between probes of an idle connection. It is closed if a probe stays unanswered for [`KEEPALIVE_TIMEOUT`].
pub const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(30);
pub const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);
/// The same for connections between peers, where a dead one must be detected about as fast as an election takes.
pub const PEER_KEEPALIVE_INTERVAL: Duration = Duration::from_millis(500);
pub const PEER_KEEPALIVE_TIMEOUT: Duration = Duration::from_millis(1000);
/// Pause between attempts to reach a leader. It doubles from the minimum to the maximum, and a new leader ends it
/// early.
pub const LEADER_RETRY_MIN: Duration = Duration::from_millis(10);
pub const LEADER_RETRY_MAX: Duration = Duration::from_millis(200);

/// Timestamps of one request: those of one millisecond, as in Milvus. With more, a single request could push the bound
/// far ahead.
pub const TIMESTAMPS_PER_REQUEST_MAX: u32 = 1 << 18;
/// Maximum time that a write waits for a new leader's clock to settle. It then fails, and the caller looks for the
/// leader again.
pub const CLOCK_SETTLE_WAIT: Duration = Duration::from_millis(250);
/// Collections or partitions in one request, as each must be looked up. Equals the default maximum of a cluster.
pub const NAMES_PER_REQUEST_MAX: usize = 65_536;
/// Collections in one flush, as each must be looked up.
pub const COLLECTIONS_PER_FLUSH: usize = 4096;
/// Collections in one page of a listing. With long names, more would exceed [`MESSAGE_BYTES_MAX`].
pub const LIST_PAGE: usize = 1024;

/// Maximum size of a reply. The listing of 65,536 collections with the longest names fits.
pub const REPLY_BYTES_MAX: usize = 64 << 20;
