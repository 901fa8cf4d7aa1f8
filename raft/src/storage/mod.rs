//! Storage behind the host: one engine with a column family for each space, and a single write-ahead log.

pub mod damage;
pub mod disk;
pub mod engine;
pub mod fence;
pub mod marker;
pub mod mem;
pub mod rocks;
mod sync_latency;
pub mod wal;
