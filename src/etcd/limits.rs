//! Limits of the etcd v3 API, with their reasons. Where etcd has a default, the same value is used, so that clients see
//! no difference.

// Limits that several crates share.
pub use roost_state_machine::limits::*;

/// Maximum size of an encoded request that is written to the Raft log (etcd's `--max-request-bytes`).
pub const ETCD_REQUEST_BYTES_MAX: usize = 1536 << 10;
/// Maximum size of a message: the largest request and the margin that etcd adds to it.
pub const ETCD_MESSAGE_BYTES_MAX: usize = ETCD_REQUEST_BYTES_MAX + (512 << 10);
/// Maximum size of a reply. Several times the Range reply for a Milvus with 65,536 collections and a key for every
/// field and partition. etcd has no limit, and its clients accept any size.
pub const ETCD_REPLY_BYTES_MAX: usize = 256 << 20;
/// Maximum number of concurrent unary etcd calls per node. Lock and Campaign may block indefinitely, so etcd calls are
/// limited separately from Milvus' coordinator calls.
pub const ETCD_CALLS_MAX: usize = 16_384;
/// Maximum number of watch and keep-alive streams per node, ample for 10,000 clients that open one of each.
pub const ETCD_STREAMS_MAX: usize = 65_536;
/// Maximum number of requests that a watch stream handles before it delivers events again.
pub const WATCH_REQUEST_BATCH: usize = 64;
/// Number of a lease's keys read from the tables per page.
pub const LEASE_PAGE_SIZE: usize = 1024;
