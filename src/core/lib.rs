//! The infrastructure shared by all coordinators of a node. [`cluster`] gives access to the Raft log and the leader,
//! and [`state`] is the replicated state machine.
//!
//! A module may depend only on the modules declared above it. A test enforces this.
#![cfg_attr(not(test), warn(clippy::too_many_lines))]

pub use roost_state_machine::{error, limits, pb, state};

pub mod config;
pub mod schema;

pub mod process;
pub mod tls;
pub mod trace;

pub mod cluster;
pub mod rpc;

pub mod budget;
pub mod objects;
pub mod vault;

pub mod client;
pub mod nodes;

pub mod access;
pub mod quota;

pub mod proxies;

pub mod inspect;

pub mod services;

#[cfg(any(test, feature = "testing"))]
#[allow(clippy::unwrap_used, clippy::panic, reason = "only tests use it")]
pub mod testing;

/// The Milvus version whose API Roost implements. Milvus' nodes check it, and clients see it until a node registers.
pub const MILVUS_VERSION: &str = "2.6.20";
/// The Milvus version combined with Roost's own version, as shown to operators.
pub const VERSION: &str = concat!("2.6.20-roost-", env!("CARGO_PKG_VERSION"));
