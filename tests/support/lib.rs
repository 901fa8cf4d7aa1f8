//! Support code for the cluster tests: processes, their ports and configuration, clients, and waiting with a deadline.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test fails by a panic")]

pub mod client;
pub mod cluster;
pub mod config;
pub mod ctl;
pub mod etcd;
mod etcd_json;
pub mod etcdctl;
pub mod failing_disk;
pub mod files;
pub mod forwarder;
pub mod hostile;
pub mod intervals;
pub mod node;
pub mod old_milvus;
pub mod ports;
pub mod program;
pub mod sim;
pub mod streaming;
pub mod wait;
pub mod writers;

pub use client::Client;
pub use cluster::Cluster;
pub use ctl::CmdOutput;
pub use etcdctl::Etcdctl;
pub use program::program;
pub use wait::{eventually, soon};
