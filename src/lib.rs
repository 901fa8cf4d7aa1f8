//! Roost: the coordinator of a Milvus cluster as one Raft-replicated state machine.
//!
//! Modules may use only those above them in this list, which a test checks. [`state`] contains the tables and commands
//! of the log, [`cluster`] the path to the log and the leader, and the module of each coordinator its rules. [`server`]
//! connects them to the listeners.

pub mod limits;
pub mod pb;

pub mod error;
pub mod state;

pub mod config;
pub mod schema;

pub mod process;

pub mod cluster;
pub mod rpc;

pub mod client;
pub mod nodes;

pub mod access;
pub mod quota;

pub mod proxies;

pub mod admin;

pub mod streamingcoord;

pub mod datacoord;

pub mod querycoord;
pub mod rootcoord;

pub mod monitor;

pub mod etcd;

pub mod dataplane;
pub mod gateway;

pub mod server;

#[cfg(test)]
pub mod testing;

// Test code that is shared with other packages uses this crate's external name.
#[cfg(test)]
extern crate self as roost;

/// The version of Milvus whose API Roost implements. Clients and Milvus' nodes compare it.
pub const MILVUS_VERSION: &str = "2.6.20";
/// The same with Roost's own version, for operators.
pub const VERSION: &str = concat!("2.6.20-roost-", env!("CARGO_PKG_VERSION"));
