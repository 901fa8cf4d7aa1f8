//! What the coordinators share of Milvus: its rules for schemas, its users and quotas, and its nodes and proxies.
//!
//! A module may depend only on the modules declared above it. A test enforces this.
#![cfg_attr(not(test), warn(clippy::too_many_lines))]

pub mod schema;

pub mod nodes;

pub mod access;
pub mod quota;

pub mod proxies;

pub mod inspect;

pub mod services;

/// The Milvus version whose API Roost implements. Milvus' nodes check it, and clients see it until a node registers.
pub const MILVUS_VERSION: &str = "2.6.20";
/// The Milvus version combined with Roost's own version, as shown to operators.
pub const VERSION: &str = concat!("2.6.20-roost-", env!("CARGO_PKG_VERSION"));
