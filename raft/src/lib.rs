//! A host for replicated state machines: openraft on RocksDB, independent of Milvus. OVERVIEW.md describes the paths of
//! a write, a read and a snapshot, and what is fsynced when.
#![cfg_attr(not(test), warn(clippy::too_many_lines))]

pub mod apply;
mod apply_version;
pub mod codec;
pub mod error;
pub mod failpoint;
pub mod host;
pub mod join;
pub mod lineage;
pub mod log;
pub mod network;
mod offload;
pub mod random;
pub mod record;
pub mod recover;
pub mod restore;
mod runtime;
pub mod snapshot;
pub mod storage;
pub mod system;
pub mod types;

pub use host::Host;
pub use roost_machine::{injected_bug, kv, machine};
