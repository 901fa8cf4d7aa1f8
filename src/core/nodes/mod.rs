//! Milvus' processes. They register, stay alive, report their load, drain and leave through Roost's own API
//! (`proto/roost/session.proto`). The log records which processes exist (`state/worker`). The leader's lessor decides
//! when one is dead, as it does for every lease of the key space, so a keep-alive needs no log entry.
//!
//! - `service`: the calls; `watch`: the changes since a revision; `wire`: rows in the form of the API;
//! - `task`: the leader's work. It commits the session prefix and, if so configured, publishes the coordinator's
//!   address (`publish`), so that Milvus' processes find it;
//! - `version_gate`: nodes of unsupported versions; `wal_kind`: nodes with different logs; `metrics`;
//! - `auto_setting`: the switch that waits for the versions of all nodes;
//! - `milvus_channel`: connections to Milvus' processes; `streaming`: calls to streaming nodes, with their errors in
//!   `streaming_error`; `file_resources`: gives nodes the files of analyzers;
//! - `addressee`: rejects calls that are meant for another coordinator; `strays`: remembers their callers;
//! - `proxy`: the registered proxies.
//!
//! The node's side is `crate::client`.

mod addressee;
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
mod task;
#[cfg(test)]
mod tests;
mod version_gate;
pub mod wal_kind;
mod watch;
mod wire;

pub use addressee::AddresseeLayer;
pub use metrics::worker_series;
pub use publish::Publish;
pub use service::SessionService;
pub use strays::StrayCallers;
pub use task::SessionTask;
pub use version_gate::{VersionGate, untested_version};
pub use watch::WorkerHub;
