//! The etcd v3 API over the replicated key space. Any etcd client can use a node as if it were etcd. Each service
//! validates requests as etcd does, serves reads locally after a read barrier, and forwards writes to the leader.
#![cfg_attr(not(test), warn(clippy::too_many_lines))]

pub mod access;
mod admin_client;
mod auth;
mod cluster;
mod election;
pub mod error;
mod header;
mod history;
mod keyspace;
mod kv;
mod lease;
pub mod limits;
mod lock;
mod lock_queue;
mod maintenance;
mod metrics;
mod setting_keys;
#[cfg(test)]
mod testing;
mod validate;
pub mod watch;

pub use admin_client::LeaderAdmin;
pub use auth::AuthService;
pub use cluster::ClusterService;
pub use election::ElectionService;
pub use header::HeaderBuilder;
pub use history::HistoryCompactor;
pub use keyspace::EtcdKeyspace;
pub use kv::KvService;
pub use lease::LeaseService;
pub use lock::LockService;
pub use lock_queue::LockQueue;
pub use maintenance::{CLUSTER_VERSION, MaintenanceService, VERSION};
pub use metrics::key_space_series;
