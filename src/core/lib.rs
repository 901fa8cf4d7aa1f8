//! What the coordinators of a running node share. [`cluster`] is the path to the log and the leader, and [`state`] the
//! state machine behind it.
//!
//! Modules may use only those above them in this list, which a test checks.
#![cfg_attr(not(test), warn(clippy::too_many_lines))]

pub use roost_state_machine::{error, limits, pb, state};

pub mod config;
pub mod schema;

pub mod process;
pub mod tls;
pub mod trace;

pub mod cluster;
pub mod rpc;

pub mod objects;
pub mod vault;

pub mod client;
pub mod nodes;

pub mod access;
pub mod quota;

pub mod proxies;

pub mod admin;

pub mod services;

#[cfg(any(test, feature = "testing"))]
#[allow(clippy::unwrap_used, clippy::panic, reason = "only tests use it")]
pub mod testing;

/// The version of Milvus whose API Roost implements. Milvus' nodes compare it, and clients while no node is known.
pub const MILVUS_VERSION: &str = "2.6.20";
/// The same with Roost's own version, for operators.
pub const VERSION: &str = concat!("2.6.20-roost-", env!("CARGO_PKG_VERSION"));
