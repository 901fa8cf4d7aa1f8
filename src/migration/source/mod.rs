//! Reads an etcd in pages.
//!
//! Reads etcd snapshots and Roost snapshots into sorted temporary files, because they may not fit into memory.

mod bolt;
pub mod pages;
mod snapshot;
mod sorted;
mod sorter;
mod spool;
mod state;
#[cfg(test)]
mod tests;

pub use snapshot::EtcdSnapshot;
pub use sorted::{SortedKeys, SortedWriter};
pub use sorter::KeySorter;
pub use spool::temporary_file;
pub use state::SnapshotState;
