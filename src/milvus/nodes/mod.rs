//! Manages Milvus' worker processes. They register, send keep-alives and load reports, drain and leave through Roost's
//! session API (`proto/roost/session.proto`). The state machine records which workers exist. The
//! leader's lessor expires their sessions like any other lease, so a keep-alive needs no Raft log entry.
//!
//! - `service` handles the RPCs, `watch` streams changes since a revision, and `wire` converts rows to API messages.
//! - `task` runs on the leader. It commits the session prefix and, if configured, publishes the coordinator's address
//!   (`publish`), so that Milvus' processes can find it.
//! - `version_gate` handles nodes of unsupported versions, and `wal_kind` nodes with different WAL implementations.
//! - `auto_setting` enables a Milvus setting once all nodes support it.
//! - `milvus_channel` connects to Milvus' processes. `streaming` calls streaming nodes, and `streaming_error` holds
//!   their errors. `file_resources` distributes analyzer files.
//! - `target_check` rejects calls addressed to another coordinator, and `strays` records their callers.
//! - `unknown_metadata` notices what newer releases send with their calls.
//! - `proxy` lists the registered proxies.
//!
//! The worker's side of the protocol is in `roost_cluster::client`.

mod auto_setting;
pub mod exit;
mod features;
pub mod file_resources;
mod metrics;
pub mod milvus_channel;
pub mod proxy;
mod publish;
mod service;
mod strays;
pub mod streaming;
pub mod streaming_error;
mod target_check;
mod task;
#[cfg(test)]
mod tests;
mod unknown_metadata;
mod version_gate;
pub mod wal_kind;
mod watch;
mod wire;

pub use metrics::worker_series;
pub use publish::PublishMode;
pub use service::SessionService;
pub use strays::StrayCallers;
pub use target_check::TargetCheckLayer;
pub use task::SessionTask;
pub use version_gate::{VersionGate, untested_version};
pub use watch::WorkerWatchHub;
