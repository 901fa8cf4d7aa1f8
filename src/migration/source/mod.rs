//! Holds the keys of an etcd and Roost's state in temporary files, because they may not fit into memory, and reads
//! them from snapshots.

mod bolt;
mod snapshot;
mod sorted;
mod sorter;
mod spool;
mod state;
#[cfg(test)]
mod tests;

pub use snapshot::Snapshot;
pub use sorted::{SortedKeys, SortedWriter};
pub use sorter::Sorter;
pub use spool::temporary_file;
pub use state::State;
