//! Storage behind the host: one engine with a column family for each space, and the files of the Raft log.

pub mod damage;
pub mod disk;
pub mod engine;
pub mod fence;
pub mod log_files;
mod mark;
pub mod marker;
pub mod mem;
pub mod rocks;
pub mod segment;
mod segment_writer;
mod sync_latency;
pub mod wal;
