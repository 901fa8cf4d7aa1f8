//! The Raft log: entries in files, and vote and purge point in `Space::META`.

mod cache;
mod growth;
mod open;
mod raft_storage;
mod rows;
mod store;

pub use open::LogOpenError;
pub(crate) use store::mark_purged;
pub use store::{LogReader, LogStore};
