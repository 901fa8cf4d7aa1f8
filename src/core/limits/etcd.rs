//! Limits of the etcd v3 API. Where etcd has a default, the same value is used, so that clients see no difference.

/// Maximum size of an encoded request that goes to the log (etcd's `--max-request-bytes`).
pub const ETCD_REQUEST_BYTES_MAX: usize = 1536 << 10;
/// Maximum size of a message: the largest request and the margin that etcd adds to it.
pub const ETCD_MESSAGE_BYTES_MAX: usize = ETCD_REQUEST_BYTES_MAX + (512 << 10);
/// Maximum size of a reply. Several times the Range reply for a Milvus with 65,536 collections and a key for every
/// field and partition. etcd has no limit, and its clients accept any size.
pub const ETCD_REPLY_BYTES_MAX: usize = 256 << 20;
/// Total size of requests without a reply, including incomplete messages of streams. A hundred of the largest requests
/// fit, and more than the relay may have in flight.
pub const ETCD_CALL_BYTES_IN_FLIGHT_MAX: usize = 256 << 20;
/// Concurrent unary calls of etcd clients on one node. Lock and Campaign may wait for other clients for any time, so
/// these calls are limited separately from Milvus' calls.
pub const ETCD_CALLS_MAX: usize = 16_384;
/// Watch and keep-alive streams on one node. Several times the number that 10,000 clients with both need.
pub const ETCD_STREAMS_MAX: usize = 65_536;

/// Requests in flight from one node to the leader, and their total size. More than the open calls and keep-alives of a
/// busy node, and less than the number of requests whose replies the log keeps for it.
pub const RELAY_QUESTIONS_MAX: usize = 32_768;
pub const RELAY_BYTES_MAX: usize = 128 << 20;
/// Maximum size of a relay message: a full batch and the longest log entry or reply.
pub const RELAY_MESSAGE_BYTES_MAX: usize = 16 << 20;

/// Leases or keys that are read from the tables at once.
pub const LEASE_PAGE: usize = 1024;

/// Requests that a stream reads before it checks its watchers again.
pub const WATCH_REQUESTS_PER_TURN: usize = 64;
