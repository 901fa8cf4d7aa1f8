//! Collects the segments of an import job, and counts how many are sorted and indexed.

use std::io;

use roost_machine::kv::Read;

use super::tables::IMPORT_TASKS;
use crate::pb::common::{IndexState, SegmentLevel, SegmentState};
use crate::pb::store;
use crate::state::catalog::index;
use crate::state::engine::tables::{SEGMENT_INDEXES, SEGMENTS};

#[derive(Clone, Debug, Default, PartialEq)]
pub struct ImportSegments {
    /// The segments that become visible when the job completes.
    pub live: Vec<store::Segment>,
    /// Segments that were dropped, normally because they were empty or replaced by sorted segments.
    pub replaced: Vec<store::Segment>,
    /// Number of live segments that are sorted, or need no sorting.
    pub sorted: usize,
    /// Number of sorted segments with all indexes.
    pub indexed: usize,
    /// Whether a segment with rows was dropped and not replaced.
    pub lost_data: bool,
}

impl ImportSegments {
    pub(super) fn read(read: &dyn Read, job: &store::ImportJob) -> io::Result<Self> {
        let indexes: Vec<i64> = index::list(read, job.collection_id)?.iter().map(|row| row.id).collect();
        let mut segments = ImportSegments::default();
        for (_, task) in IMPORT_TASKS.page(read, &job.id, None, usize::MAX)? {
            let mut stack: Vec<i64> = (task.first_segment..).take(task.places.len()).collect();
            while let Some(id) = stack.pop() {
                // Each entry of `places` has a reserved segment id, but a segment without rows has no record.
                if let Some(row) = SEGMENTS.get(read, &id)? {
                    stack.extend(&row.compacted_to);
                    segments.add(read, row, &indexes)?;
                }
            }
        }
        Ok(segments)
    }

    fn add(&mut self, read: &dyn Read, row: store::Segment, indexes: &[i64]) -> io::Result<()> {
        if row.state() == SegmentState::Dropped {
            let has_rows = row.rows > 0 || row.deleted_rows > 0;
            self.lost_data |= has_rows && row.compacted_to.is_empty();
            self.replaced.push(row);
            return Ok(());
        }
        let is_l0 = row.level() == SegmentLevel::L0;
        if is_l0 || row.sorted {
            self.sorted += 1;
            self.indexed += usize::from(is_l0 || has_all_indexes(read, row.id, indexes)?);
        }
        self.live.push(row);
        Ok(())
    }

    /// Whether no segment was lost, and all live segments are sorted and indexed.
    pub fn is_ready(&self) -> bool {
        !self.lost_data && self.indexed == self.live.len()
    }
}

/// Whether all index builds of the segment have ended. A failed build is not retried, and searches work without it.
fn has_all_indexes(read: &dyn Read, segment_id: i64, indexes: &[i64]) -> io::Result<bool> {
    for index in indexes {
        let state = SEGMENT_INDEXES.get(read, &(segment_id, *index))?.map(|row| row.state());
        if !matches!(state, Some(IndexState::Finished | IndexState::Failed)) {
            return Ok(false);
        }
    }
    Ok(true)
}
