//! Read-only queries about collection snapshots and restore jobs.

use std::io;

use roost_machine::kv::Read;

use super::{
    BATCH_SIZE, DATA_GROUP, DEFINITIONS, DUE, EXPORTS, FLUSHING, HOLDS, IN_PROGRESS, JOBS, L0_GROUP, NAMES, PROTECTING,
    SNAPSHOT_SEGMENTS, SNAPSHOTS, TASKS, UNREAD,
};
use crate::pb::common::SegmentState;
use crate::pb::store::{self, CollectionSnapshotState};

#[derive(Clone, Copy)]
pub struct SnapshotView<'a> {
    read: &'a dyn Read,
}

impl<'a> SnapshotView<'a> {
    pub fn new(read: &'a dyn Read) -> Self {
        SnapshotView { read }
    }

    /// Returns a snapshot that is not dropped.
    pub fn get(&self, id: i64) -> io::Result<Option<store::CollectionSnapshot>> {
        Ok(SNAPSHOTS.get(self.read, &id)?.filter(|row| row.state() != CollectionSnapshotState::Dropping))
    }

    /// Returns a snapshot that is ready or being taken.
    pub fn get_by_name(&self, collection_id: i64, name: &str) -> io::Result<Option<store::CollectionSnapshot>> {
        let reference = NAMES.get(self.read, &(collection_id, name.to_owned()))?;
        reference.map_or(Ok(None), |reference| self.get(reference.id))
    }

    /// Returns the snapshot ids of one collection, or of all collections, oldest first.
    pub fn ids(&self, collection_id: Option<i64>) -> io::Result<Vec<i64>> {
        let mut ids = Vec::new();
        match collection_id {
            Some(id) => NAMES.for_each(self.read, &id, |_, reference| ids.push(reference.id))?,
            None => NAMES.for_each(self.read, &(), |_, reference| ids.push(reference.id))?,
        }
        ids.sort_unstable();
        Ok(ids)
    }

    /// Returns all restorable snapshots, including those whose collection was dropped.
    pub fn ready(&self) -> io::Result<Vec<store::CollectionSnapshot>> {
        let mut ready = Vec::new();
        SNAPSHOTS
            .for_each(self.read, &(), |_, row| ready.extend((row.is_ready() && !row.is_hidden()).then_some(row)))?;
        Ok(ready)
    }

    /// Visits the segments of a snapshot, with the files that they had when it was taken.
    pub fn for_each_segment(
        &self,
        id: i64,
        mut visit: impl FnMut(store::SnapshotSegment) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut after = None;
        loop {
            let page = SNAPSHOT_SEGMENTS.page(self.read, &id, after.as_ref(), BATCH_SIZE)?;
            let Some((last, _)) = page.last() else { return Ok(()) };
            after = Some(*last);
            page.into_iter().try_for_each(|(_, segment)| visit(segment))?;
        }
    }

    pub fn has_any(&self, collection_id: i64) -> io::Result<bool> {
        Ok(!NAMES.page(self.read, &collection_id, None, 1)?.is_empty())
    }

    pub fn is_creating(&self, collection_id: i64) -> io::Result<bool> {
        Ok(IN_PROGRESS.get(self.read, &collection_id)?.is_some())
    }

    /// Returns the (collection id, snapshot id) of the snapshots that wait for a flush, of one collection or of all.
    pub fn flushing(&self, collection_id: Option<i64>) -> io::Result<Vec<(i64, i64)>> {
        let page = match collection_id {
            Some(id) => FLUSHING.page(self.read, &id, None, usize::MAX)?,
            None => FLUSHING.page(self.read, &(), None, usize::MAX)?,
        };
        Ok(page.into_iter().map(|(key, _)| key).collect())
    }

    /// Returns the oldest snapshot of the collection that waits for its flush. Newer sorts and compactions wait for it.
    pub fn oldest_flushing(&self, collection_id: i64) -> io::Result<Option<i64>> {
        Ok(FLUSHING.page(self.read, &collection_id, None, 1)?.pop().map(|((_, id), _)| id))
    }

    pub fn definition(&self, id: i64) -> io::Result<store::SnapshotDefinition> {
        DEFINITIONS.require(self.read, &id)
    }

    /// Whether a snapshot references the files of this segment or index build. Snapshots copy only live records, so
    /// once this is false for a record that garbage collection has discarded, it stays false.
    pub fn is_referenced(&self, id: i64) -> io::Result<bool> {
        Ok(!HOLDS.page(self.read, &id, None, 1)?.is_empty())
    }

    /// Returns the segments that were unflushed when a snapshot copied them. Their binlogs may have been replaced
    /// since.
    pub fn unflushed_segments(&self) -> io::Result<Vec<i64>> {
        let mut ids = Vec::new();
        SNAPSHOT_SEGMENTS.for_each(self.read, &(), |_, segment| {
            ids.extend(segment.segment.filter(|row| row.state() != SegmentState::Flushed).map(|row| row.id));
        })?;
        Ok(ids)
    }

    /// Returns the segments of a collection that must not be compacted.
    pub fn protection(&self, collection_id: i64) -> io::Result<CompactionProtection<'a>> {
        let newest = PROTECTING.page(self.read, &collection_id, None, usize::MAX)?.pop().map(|((_, id), _)| id);
        let is_creating = match newest {
            Some(id) => {
                IN_PROGRESS.get(self.read, &collection_id)?.is_some_and(|progress| progress.snapshot_id == id)
                    || FLUSHING.get(self.read, &(collection_id, id))?.is_some()
            }
            None => false,
        };
        Ok(CompactionProtection { read: self.read, newest, is_creating })
    }

    /// Returns the ids of up to `limit` snapshots and restore jobs whose next step is due at `now_ms`.
    pub fn due(&self, now_ms: u64, limit: usize) -> io::Result<Vec<i64>> {
        let keys = DUE.keys(self.read, &(0, i64::MIN), &(now_ms, i64::MAX), limit)?;
        Ok(keys.into_iter().map(|(_, id)| id).collect())
    }

    /// Returns a restore job. Its id is the id of the target collection.
    pub fn job(&self, id: i64) -> io::Result<Option<store::RestoreJob>> {
        JOBS.get(self.read, &id)
    }

    /// Returns up to `limit` restores after the id `after`, oldest first.
    pub fn jobs(&self, after: Option<i64>, limit: usize) -> io::Result<Vec<store::RestoreJob>> {
        JOBS.rows(self.read, &(), after.as_ref(), limit)
    }

    pub fn export(&self, id: i64) -> io::Result<Option<store::ExportJob>> {
        EXPORTS.get(self.read, &id)
    }

    /// Returns all exports, oldest first.
    pub fn exports(&self) -> io::Result<Vec<store::ExportJob>> {
        EXPORTS.rows(self.read, &(), None, usize::MAX)
    }

    /// Returns the migrated snapshots whose files the leader has yet to read.
    pub fn unread(&self) -> io::Result<Vec<i64>> {
        Ok(UNREAD.page(self.read, &(), None, usize::MAX)?.into_iter().map(|((_, id), _)| id).collect())
    }

    /// Whether such a snapshot may need any file of this collection. 0 stands for an unknown collection.
    pub fn has_unread(&self, collection_id: i64) -> io::Result<bool> {
        let page = match collection_id {
            0 => UNREAD.page(self.read, &(), None, 1)?,
            id => UNREAD.page(self.read, &id, None, 1)?,
        };
        Ok(!page.is_empty())
    }

    pub fn is_restoring(&self, collection_id: i64) -> io::Result<bool> {
        Ok(self.job(collection_id)?.is_some_and(|job| !job.has_ended()))
    }

    /// Whether a restore job has yet to make the segment visible. Until then, other commands may only drop it.
    pub fn is_hidden(&self, segment: &store::Segment) -> io::Result<bool> {
        Ok(segment.state() == SegmentState::Importing && self.is_restoring(segment.collection_id)?)
    }

    pub fn task(&self, job: i64, number: u64) -> io::Result<Option<store::RestoreTask>> {
        TASKS.get(self.read, &(job, number))
    }

    /// Returns the metadata of a task's source segment. May fail once the job has unpinned its snapshot.
    pub fn source(
        &self,
        job: &store::RestoreJob,
        task: &store::RestoreTask,
        segment_id: i64,
    ) -> io::Result<store::SnapshotSegment> {
        let key = (job.snapshot_id, if task.of_deletes { L0_GROUP } else { DATA_GROUP }, segment_id);
        SNAPSHOT_SEGMENTS.require(self.read, &key)
    }
}

/// The segments of one collection that snapshots protect from compaction.
pub struct CompactionProtection<'a> {
    read: &'a dyn Read,
    /// The newest protecting snapshot. It contains every live segment of the older snapshots.
    newest: Option<i64>,
    /// Whether that snapshot is still being created, so that its segments are not all known yet.
    is_creating: bool,
}

impl CompactionProtection<'_> {
    pub fn covers(&self, segment_id: i64) -> io::Result<bool> {
        match self.newest {
            Some(id) => Ok(self.is_creating || HOLDS.get(self.read, &(segment_id, id))?.is_some()),
            None => Ok(false),
        }
    }
}
