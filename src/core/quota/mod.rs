//! Rate limits and denials for clients (Milvus' quotaAndLimits), for the cluster and for each database, collection and
//! partition.
//!
//! - `kind`, `limits`: the kinds of rates, and the configured rates
//! - `bucket`, `gate`: the token buckets, and the check of clients' calls on the node that receives them
//! - `deny`: requests that are denied completely
//! - `disk`: quotas of disk space, and the sizes of segments
//! - `ignored`: warnings about quotas that are set and have no effect
//! - `load`: the load of Milvus' nodes, which lowers the rates of writes, and what the leader lowers and denies
//! - `tree`: all limits in the form that proxies receive
//!
//! Limits on the number of databases, collections or users are not rates; apply checks them
//! (`src/state_machine/state/limits.rs`).

mod bucket;
pub mod deny;
pub mod disk;
mod gate;
mod ignored;
mod kind;
pub mod limits;
pub mod load;
#[cfg(test)]
mod tests;
pub mod tree;

pub use deny::{DISK_QUOTA_USED, Denial, Denied, in_cluster};
pub use disk::disk_left;
pub use gate::{Counted, Gate};
pub use ignored::IgnoredQuotas;
pub use limits::Level;
