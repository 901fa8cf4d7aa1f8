//! What a node needs from its machine and its network, apart from Raft: the process, TLS, traces and the object store.
//!
//! A module may depend only on the modules declared above it. A test enforces this.
#![cfg_attr(not(test), warn(clippy::too_many_lines))]

pub mod process;

pub mod tls;
pub mod trace;

pub mod objects;
