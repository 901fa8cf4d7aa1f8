//! The admin API (`proto/roost/admin.proto`), served on the internal listener for `roostctl`.
//!
//! `service` dispatches each RPC to the module for its subject, such as `member` or `snapshot`. These modules access
//! the Raft host through the `AdminNode` trait, so that the API can be tested without disks or sockets. `host` holds
//! the production implementation.
#![cfg_attr(not(test), warn(clippy::too_many_lines))]

pub mod address_change;
mod chunks;
mod error;
mod health;
mod host;
mod invariant;
mod leader;
pub mod limits;
mod member;
mod member_client;
mod node;
mod raft_log;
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

pub use chunks::{ChunkWriter, stream};
pub use error::{AdminError, REASON_KEY};
pub use health::{MemberFinding, member_findings};
pub use host::HostNode;
pub use invariant::invariant_series;
pub use member_client::MemberClient;
pub use node::{AdminNode, KeyHistory, SnapshotSource};
pub use service::AdminService;
pub use vitals::VitalsSource;
