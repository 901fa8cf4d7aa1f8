//! Queries about snapshots of collections and their restores.

use std::io;

use roost_raft::kv::Read;

use super::{DEFINITIONS, DELETES, DUE, HOLDS, JOBS, MEMBERS, NAMES, PROTECTING, ROWS, SNAPSHOTS, STEP, TAKING, TASKS};
use crate::pb::common::SegmentState;
use crate::pb::store::{self, CollectionSnapshotState};

/// Queries over the tables of snapshots.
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
    pub fn named(&self, collection_id: i64, name: &str) -> io::Result<Option<store::CollectionSnapshot>> {
        let reference = NAMES.get(self.read, &(collection_id, name.to_owned()))?;
        reference.map_or(Ok(None), |reference| self.get(reference.id))
    }

    /// Returns the ids of the snapshots of one collection or of all, oldest first.
    pub fn ids(&self, collection_id: Option<i64>) -> io::Result<Vec<i64>> {
        let mut ids = Vec::new();
        match collection_id {
            Some(id) => NAMES.for_each(self.read, &id, |_, reference| ids.push(reference.id))?,
            None => NAMES.for_each(self.read, &(), |_, reference| ids.push(reference.id))?,
        }
        ids.sort_unstable();
        Ok(ids)
    }

    /// Returns the snapshots that can be restored, also those that have outlasted their collections.
    pub fn ready(&self) -> io::Result<Vec<store::CollectionSnapshot>> {
        let mut ready = Vec::new();
        SNAPSHOTS.for_each(self.read, &(), |_, row| ready.extend(row.is_ready().then_some(row)))?;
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
            let page = MEMBERS.page(self.read, &id, after.as_ref(), STEP)?;
            let Some((last, _)) = page.last() else { return Ok(()) };
            after = Some(*last);
            page.into_iter().try_for_each(|(_, member)| visit(member))?;
        }
    }

    pub fn has_any(&self, collection_id: i64) -> io::Result<bool> {
        Ok(!NAMES.page(self.read, &collection_id, None, 1)?.is_empty())
    }

    pub fn is_taking(&self, collection_id: i64) -> io::Result<bool> {
        Ok(TAKING.get(self.read, &collection_id)?.is_some())
    }

    pub fn definition(&self, id: i64) -> io::Result<store::SnapshotDefinition> {
        DEFINITIONS.get(self.read, &id)?.ok_or_else(|| DEFINITIONS.missing(&id))
    }

    /// Whether a snapshot names the files of this segment or of this build of an index. Only live records gain holds,
    /// so a discarded one that has none never gets one.
    pub fn holds(&self, id: i64) -> io::Result<bool> {
        Ok(!HOLDS.page(self.read, &id, None, 1)?.is_empty())
    }

    /// Returns the segments that were not flushed when a snapshot copied them. They may have replaced some logs since.
    pub fn unflushed_segments(&self) -> io::Result<Vec<i64>> {
        let mut ids = Vec::new();
        MEMBERS.for_each(self.read, &(), |_, member| {
            ids.extend(member.segment.filter(|row| row.state() != SegmentState::Flushed).map(|row| row.id));
        })?;
        Ok(ids)
    }

    /// Returns the segments of a collection that must not be merged.
    pub fn protection(&self, collection_id: i64) -> io::Result<Protection<'a>> {
        let newest = PROTECTING.page(self.read, &collection_id, None, usize::MAX)?.pop().map(|((_, id), _)| id);
        let is_taking = match newest {
            Some(id) => TAKING.get(self.read, &collection_id)?.is_some_and(|progress| progress.snapshot_id == id),
            None => false,
        };
        Ok(Protection { read: self.read, newest, is_taking })
    }

    /// Returns up to `limit` snapshots and restores whose next step is due at this time.
    pub fn due(&self, now_ms: u64, limit: usize) -> io::Result<Vec<i64>> {
        let keys = DUE.keys(self.read, &(0, i64::MIN), &(now_ms, i64::MAX), limit)?;
        Ok(keys.into_iter().map(|(_, id)| id).collect())
    }

    /// Returns the restore into this collection. They have the same id.
    pub fn job(&self, id: i64) -> io::Result<Option<store::RestoreJob>> {
        JOBS.get(self.read, &id)
    }

    /// Returns up to `limit` restores after the id `after`, oldest first.
    pub fn jobs(&self, after: Option<i64>, limit: usize) -> io::Result<Vec<store::RestoreJob>> {
        Ok(JOBS.page(self.read, &(), after.as_ref(), limit)?.into_iter().map(|(_, job)| job).collect())
    }

    pub fn is_restoring(&self, collection_id: i64) -> io::Result<bool> {
        Ok(self.job(collection_id)?.is_some_and(|job| !job.has_ended()))
    }

    /// Whether the segment is a restore's, and not revealed yet. Others may only drop it.
    pub fn hides(&self, segment: &store::Segment) -> io::Result<bool> {
        Ok(segment.state() == SegmentState::Importing && self.is_restoring(segment.collection_id)?)
    }

    pub fn task(&self, job: i64, number: u64) -> io::Result<Option<store::RestoreTask>> {
        TASKS.get(self.read, &(job, number))
    }

    /// Returns the records of one of a task's segments. Fails after the job has given up its pin.
    pub fn source(
        &self,
        job: &store::RestoreJob,
        task: &store::RestoreTask,
        segment_id: i64,
    ) -> io::Result<store::SnapshotSegment> {
        let key = (job.snapshot_id, if task.of_deletes { DELETES } else { ROWS }, segment_id);
        MEMBERS.get(self.read, &key)?.ok_or_else(|| MEMBERS.missing(&key))
    }
}

/// The segments of one collection that snapshots protect from merges.
pub struct Protection<'a> {
    read: &'a dyn Read,
    /// The newest snapshot that protects. It has every live segment that an older one has.
    newest: Option<i64>,
    /// Its segments are not all known yet.
    is_taking: bool,
}

impl Protection<'_> {
    pub fn covers(&self, segment_id: i64) -> io::Result<bool> {
        match self.newest {
            Some(id) => Ok(self.is_taking || HOLDS.get(self.read, &(segment_id, id))?.is_some()),
            None => Ok(false),
        }
    }
}
