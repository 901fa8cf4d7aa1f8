//! The admin API (`proto/roost/admin.proto`), served on the internal listener for `roostctl`.
//!
//! `service` dispatches each RPC to the module for its subject, such as `member` or `snapshot`. These modules access
//! the Raft host through the `AdminNode` trait, so that the API can be tested without disks or sockets. `host` holds
//! the production implementation.

pub mod address_change;
mod chunks;
mod error;
pub mod gc_ticket;
mod health;
mod host;
mod invariant;
mod leader;
mod member;
mod member_client;
mod node;
mod other_members;
mod raft_log;
pub mod readiness;
mod replace;
mod service;
mod snapshot;
mod status;
pub mod system_info;
pub mod webui;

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
pub use node::{AdminNode, SnapshotSource};
pub use service::AdminService;
pub use vitals::VitalsSource;
