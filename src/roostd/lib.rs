//! Roost: the coordinator of a Milvus cluster as one Raft-replicated state machine.
//!
//! The state machine is the crate `src/state_machine`, and each coordinator is a crate beside it. This crate exports
//! them under one name, and [`server`] connects them to the listeners. Modules may use only those above them in this
//! list, which a test checks.
//!
//! # Promised paths
//!
//! Later versions keep these paths. All other public items serve Roost's own crates, and may change in any version.
//! [`client`] has an example.
//!
//! | Module | Promised items |
//! | --- | --- |
//! | `roost::client` | `Timestamps`, `Error` |
//! | `roost::client` | `WorkerSession`, `Coordinators`, `Registration`, `Membership`, `Standing`, `Death` |
//! | `roost::client::data::data_client` | `DataClient`, with its messages in the parent module |
//! | `roost::pb::session` | `Role`, `Resources`, `LoadReport` |
//! | `roost::streamingcoord::policy` | `Policy`, `Plan`, `Move`, `Settings`, `Weights` |
//! | `roost::streamingcoord::policy` | `ClusterView`, `NodeView`, `ChannelView` |
//! | `roost::streamingcoord::balancer` | `Interceptor`, `Intended`, `Outcome` |
//! | `roost::server` | `main_with`, `Extensions` |
//! | `roost::nodes::streaming` | `NodeError` |
//! | `roost::pb::streaming` | `StreamingCode` |
#![cfg_attr(not(test), warn(clippy::too_many_lines))]

// It is a dependency only so that the tests can share the build.
#[cfg(feature = "like-tests")]
use anyhow as _;
pub use roost_admin as admin;
pub use roost_cluster as cluster;
pub use roost_cluster::{budget, client, rpc};
pub use roost_config as config;
pub use roost_datacoord as datacoord;
pub use roost_etcd as etcd;
pub use roost_milvus::{MILVUS_VERSION, VERSION, access, nodes, proxies, quota, schema, services};
pub use roost_platform::{objects, process, tls};
pub use roost_querycoord as querycoord;
pub use roost_rootcoord as rootcoord;
pub use roost_state_machine::{error, pb, state};
pub use roost_streamingcoord as streamingcoord;

pub mod limits;

pub mod backup;
pub mod settings;

pub mod monitor;

pub mod gateway;

pub mod server;

/// What `--version` prints: Roost's version, and the commit that was built.
pub const BUILD: &str = env!("ROOST_BUILD");
