//! Limits for the etcd v3 API: its leases, and the relay that forwards requests to the leader.

/// Maximum number and total size of in-flight requests from one node to the leader. The number exceeds a busy node's
/// open calls and keep-alives, and is below the number of replies stored per node for deduplication.
pub const RELAY_IN_FLIGHT_MAX: usize = 32_768;
pub const RELAY_BYTES_MAX: usize = 128 << 20;
/// Maximum size of a relay message: a full batch plus the largest Raft log entry or reply.
pub const RELAY_MESSAGE_BYTES_MAX: usize = 16 << 20;
