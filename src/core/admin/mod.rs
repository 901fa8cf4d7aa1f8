//! The operator's API (`proto/roost/admin.proto`), served on the internal listener for `roostctl`.
//!
//! `service` has one line per call, and the work is in the module of its noun. All modules use the replicated host
//! through the trait `Node`, so that the API can be tested without disks and sockets. `host` is the server's
//! implementation.

mod ask;
mod chunks;
mod error;
pub mod gc_ticket;
mod health;
mod host;
mod invariant;
mod leader;
mod log;
mod member;
pub mod moved;
mod node;
pub mod operations;
mod other_members;
pub mod pages;
pub mod readiness;
mod replace;
mod service;
mod snapshot;
mod status;

#[cfg(any(test, feature = "testing"))]
#[allow(clippy::unwrap_used, clippy::panic, reason = "only tests use it")]
pub mod testing;
#[cfg(test)]
mod tests;
mod vitals;

pub use ask::AskMember;
pub use chunks::{Chunks, stream};
pub use error::{Error, REASON_KEY};
pub use health::{MemberFinding, findings as member_findings};
pub use host::HostNode;
pub use invariant::invariant_series;
pub use node::{Node, SnapshotSource};
pub use service::AdminService;
pub use vitals::VitalsSource;
