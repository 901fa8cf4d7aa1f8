//! Rate limits and denials for clients (Milvus' quotaAndLimits), for the cluster and for each database, collection and
//! partition.
//!
//! - `kind`, `limits`: the rate types, and their configured limits
//! - `bucket`, `limiter`: token buckets, and rate limiting on the node that receives a client's call
//! - `ceilings`: the operators' API for the limits of single databases
//! - `deny`: requests that are denied outright
//! - `disk`: disk quotas and usage, and the loaded memory of databases
//! - `ignored`: warnings about quotas that are set but have no effect
//! - `load`: write backpressure from the load of Milvus nodes
//! - `tree`: the limiter tree that proxies receive
//!
//! Limits on the number of databases, collections or users are not rates; the state machine enforces them
//! (`src/state_machine/state/engine/limits.rs`).

mod bucket;
pub mod ceilings;
pub mod deny;
pub mod disk;
mod ignored;
mod kind;
mod limiter;
pub mod limits;
pub mod load;
#[cfg(test)]
mod tests;
pub mod tree;

pub use deny::{DISK_QUOTA_DENIAL, Denial, DeniedOps, MEMORY_CEILING_DENIAL, cluster_denials};
pub use disk::{remaining_database_quota, remaining_disk_quota};
pub use ignored::IgnoredQuotaWarner;
pub use limiter::{RateLimitedMethod, RateLimiter, SearchCeiling};
pub use limits::RateScope;
