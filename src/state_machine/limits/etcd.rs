//! Limits of the relay and the leases behind the etcd v3 API.

/// Requests in flight from one node to the leader, and their total size. More than the open calls and keep-alives of a
/// busy node, and less than the number of requests whose replies the log keeps for it.
pub const RELAY_QUESTIONS_MAX: usize = 32_768;
pub const RELAY_BYTES_MAX: usize = 128 << 20;
/// Maximum size of a relay message: a full batch and the longest log entry or reply.
pub const RELAY_MESSAGE_BYTES_MAX: usize = 16 << 20;

/// Leases or keys that are read from the tables at once.
pub const LEASE_PAGE: usize = 1024;
