//! Migrates DataCoord's metadata, except for index definitions.
//!
//! - `path`: the key layout; `import`: the entry point, checkpoints and partition stats;
//! - `lineage`: which segments are live if the coordinator was stopped between two writes;
//! - `tasks`: unfinished compaction and stats tasks; `jobs`: bulk imports; `segments`: segment records;
//! - `repairs`: values that older Milvus versions stored incorrectly; `tally`: row counts for the report;
//! - `export`, `export_jobs`, `export_snapshots`: the rollback to Milvus.
//!
//! An import scans the segments twice, and keeps only a few bytes per segment in memory between the passes.

mod export;
mod export_jobs;
mod export_snapshots;
mod import;
mod jobs;
mod lineage;
pub(crate) mod path;
mod repairs;
mod segments;
mod tally;
mod tasks;
#[cfg(test)]
mod tests;

pub(crate) use export::export;
pub(crate) use import::import;
pub(crate) use jobs::{is_two_phase, running_imports};
pub(crate) use path::KINDS;

use crate::{MetaKv, MigrationReport, Result};

/// Returns the segments whose import depends on unfinished work, and not only on their own keys and their lineage.
pub(crate) fn segments_of_tasks(meta: &MetaKv<'_>) -> Result<Vec<i64>> {
    let mut ids = jobs::unfinished_segments(meta)?;
    for task in tasks::pending_compactions(meta, &mut MigrationReport::default())? {
        ids.extend([task.input_segments, task.tmp_segments, task.result_segments].concat());
    }
    Ok(ids)
}

// Labels of the counts in import and export reports.
const SEGMENTS: &str = "segments";
const DROPPED_SEGMENTS: &str = "dropped segments";
const SEGMENT_INDEXES: &str = "indexes of segments";
const CHECKPOINTS: &str = "checkpoints";
const PARTITION_STATS: &str = "statistics of partitions";
const BULK_IMPORTS: &str = "bulk imports";
