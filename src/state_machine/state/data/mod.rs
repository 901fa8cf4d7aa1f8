//! Segments, and the work on their files: tasks, imports, snapshots, history and garbage collection.

pub mod collection_snapshot;
pub mod garbage;
pub mod history;
pub mod import;
pub mod segment;
pub mod task;
