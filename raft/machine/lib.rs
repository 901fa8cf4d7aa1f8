//! The interface between a replicated state machine and its host, `roost-raft`. It is a separate crate so that a state
//! machine compiles without Raft or a storage engine.
#![cfg_attr(not(test), warn(clippy::too_many_lines))]

pub mod codec;
mod hash;
pub mod injected_bug;
pub mod kv;
pub mod machine;
pub mod system;

pub use hash::StateHash;

/// A node id. It is never reused within a cluster.
pub type NodeId = u64;
