//! Segments, and the work on their files: tasks, imports, snapshots and garbage collection.

pub mod collection_snapshot;
pub mod garbage;
pub mod import;
pub mod segment;
pub mod task;
