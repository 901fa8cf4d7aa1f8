//! What Milvus' DataCoord stores, except the definitions of indexes.
//!
//! - `path`: the keys; `import`: checkpoints, statistics of partitions, and the order of the steps;
//! - `lineage`: which segments hold the rows, if the coordinator was stopped between two writes;
//! - `tasks`: unfinished compactions and statistics; `jobs`: bulk imports; `segments`: their records;
//! - `repairs`: values that older versions have stored wrongly; `ledger`: what becomes of each row;
//! - `export`, `export_jobs`, `export_snapshots`: the way back.
//!
//! An import reads the segments twice, and remembers only a few bytes of each in between.

mod export;
mod export_jobs;
mod export_snapshots;
mod import;
mod jobs;
mod ledger;
mod lineage;
pub(crate) mod path;
mod repairs;
mod segments;
mod tasks;
#[cfg(test)]
mod tests;

pub(crate) use export::export;
pub(crate) use import::import;
pub(crate) use jobs::has_two_phases;
pub(crate) use path::KINDS;

// What reports count, in both directions.
const SEGMENTS: &str = "segments";
const DROPPED_SEGMENTS: &str = "dropped segments";
const SEGMENT_INDEXES: &str = "indexes of segments";
const CHECKPOINTS: &str = "checkpoints";
const PARTITION_STATS: &str = "statistics of partitions";
const BULK_IMPORTS: &str = "bulk imports";
