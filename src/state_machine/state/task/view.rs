//! Queries about tasks and the indexes of segments, for services.

use std::io;

use roost_raft::kv::Read;

use super::covered::Covered;
use super::rules::TaskRules;
use super::{exclude, failure, queue};
use crate::pb::store::{self, TaskKind};
use crate::state::table::Name;
use crate::state::tables::{
    CLUSTERINGS, COMPACTIONS, FLUSHED_TOTALS, INDEX_STARTS, INDEX_TOTALS, PARTITION_STATS, SEGMENT_INDEXES,
    SEGMENT_TASKS, TASK_FAILURES, TASK_QUEUE, TASKS,
};

/// Maximum number of indexes per segment, including some of dropped indexes.
const MAX_SEGMENT_INDEXES: usize = 65_536;

/// Queries over the tables of tasks and segment indexes.
#[derive(Clone, Copy)]
pub struct TaskView<'a> {
    read: &'a dyn Read,
}

impl<'a> TaskView<'a> {
    pub(in crate::state) fn new(read: &'a dyn Read) -> Self {
        TaskView { read }
    }

    /// Returns up to `limit` tasks in queue order as place and id, after the pair `after`. The tasks that nodes have
    /// come first ([`super::ASSIGNED`]).
    pub fn queue(&self, after: Option<(u8, i64)>, limit: usize) -> io::Result<Vec<(u8, i64)>> {
        let page = TASK_QUEUE.page(self.read, &(), after.as_ref(), limit)?;
        Ok(page.into_iter().map(|(key, _)| key).collect())
    }

    pub fn task(&self, id: i64) -> io::Result<Option<store::Task>> {
        TASKS.get(self.read, &id)
    }

    /// Returns up to `limit` tasks after this id. A new task has a higher id than all others.
    pub fn tasks(&self, after: i64, limit: usize) -> io::Result<Vec<store::Task>> {
        Ok(TASKS.page(self.read, &(), Some(&after), limit)?.into_iter().map(|(_, task)| task).collect())
    }

    /// Whether a task of this kind, other than the build of an index, waits for the segment or runs.
    pub fn has_task(&self, segment_id: i64, kind: TaskKind) -> io::Result<bool> {
        Ok(SEGMENT_TASKS.get(self.read, &(segment_id, queue::kind_key(kind), 0))?.is_some())
    }

    /// Returns up to `limit` failures of all collections, after those of the collection `after`.
    pub fn failures(&self, after: i64, limit: usize) -> io::Result<Vec<store::TaskFailure>> {
        let last = (after, i64::MAX, (i64::MAX, u8::MAX));
        Ok(TASK_FAILURES.page(self.read, &(), Some(&last), limit)?.into_iter().map(|(_, row)| row).collect())
    }

    /// Returns up to `limit` failures to build an index. With index 0, returns those of all other tasks.
    pub fn failures_of_index(
        &self,
        collection_id: i64,
        index_id: i64,
        limit: usize,
    ) -> io::Result<Vec<store::TaskFailure>> {
        let page = TASK_FAILURES.page(self.read, &(collection_id, index_id), None, limit)?;
        Ok(page.into_iter().map(|(_, row)| row).collect())
    }

    /// Returns the failures of a segment's tasks, without those of its indexes.
    pub fn failures_of_segment(&self, segment: &store::Segment) -> io::Result<Vec<store::TaskFailure>> {
        let page = TASK_FAILURES.page(self.read, &(segment.collection_id, 0_i64, segment.id), None, usize::MAX)?;
        Ok(page.into_iter().map(|(_, row)| row).collect())
    }

    /// Returns the failures of a task, including those of earlier tasks of its kind on the same segments.
    pub fn failure_of_task(&self, task: &store::Task) -> io::Result<Option<store::TaskFailure>> {
        failure::of_task(self.read, task)
    }

    /// Returns the clusterings that have not ended, of one vchannel or of all.
    pub fn clusterings(&self, vchannel: Option<&str>) -> io::Result<Vec<store::Clustering>> {
        let page = match vchannel {
            Some(vchannel) => CLUSTERINGS.page(self.read, &Name::from(vchannel.to_owned()), None, usize::MAX)?,
            None => CLUSTERINGS.page(self.read, &(), None, usize::MAX)?,
        };
        Ok(page.into_iter().map(|(_, row)| row).collect())
    }

    /// Returns the clustered partitions of a vchannel with the versions of their statistics.
    pub fn partition_stats(&self, vchannel: &str) -> io::Result<Vec<(i64, store::PartitionStats)>> {
        let page = PARTITION_STATS.page(self.read, &Name::from(vchannel.to_owned()), None, usize::MAX)?;
        Ok(page.into_iter().map(|((_, partition_id), row)| (partition_id, row)).collect())
    }

    /// Returns the indexes, as collection and index, that have failed for a segment. Some may be dropped.
    pub fn failed_indexes(&self) -> io::Result<Vec<(i64, i64)>> {
        let mut found = Vec::new();
        INDEX_TOTALS
            .for_each(self.read, &(), |key, totals| found.extend((totals.failed_segments > 0).then_some(key)))?;
        Ok(found)
    }

    /// Returns the segments that a task reads, or `None` if the task is no longer needed.
    pub fn wanted(&self, task: &store::Task) -> io::Result<Option<Vec<store::Segment>>> {
        queue::wanted(self.read, task)
    }

    /// Whether a queued task must wait until another one has ended.
    pub fn is_held(&self, task: &store::Task) -> io::Result<bool> {
        exclude::holds(self.read, task)
    }

    /// Whether a sort or a compaction will replace the segment.
    pub fn is_compacting(&self, segment_id: i64) -> io::Result<bool> {
        exclude::is_compacting(self.read, segment_id)
    }

    /// Returns the waiting and running compactions of a vchannel. Sorts are not included.
    pub fn compactions_of_channel(&self, vchannel: &str) -> io::Result<Vec<store::Task>> {
        exclude::of_channel(self.read, vchannel)
    }

    /// Whether a compaction of the collection that was ordered before this id has not ended. A user's request leaves
    /// its segments to it, and so lasts as long.
    pub fn has_earlier_compaction(&self, collection_id: i64, id: i64) -> io::Result<bool> {
        exclude::has_earlier(self.read, collection_id, id)
    }

    /// Returns a compaction that a user requested.
    pub fn compaction(&self, id: i64) -> io::Result<Option<store::Compaction>> {
        COMPACTIONS.get(self.read, &id)
    }

    /// Returns the recorded compactions with greater ids.
    pub fn compactions_after(&self, id: i64) -> io::Result<Vec<store::Compaction>> {
        Ok(COMPACTIONS.page(self.read, &(), Some(&id), usize::MAX)?.into_iter().map(|(_, row)| row).collect())
    }

    /// Returns the recorded compactions of a collection. Reads those of all collections, which expire.
    pub fn compactions_of_collection(&self, collection_id: i64) -> io::Result<Vec<store::Compaction>> {
        let rows = COMPACTIONS.page(self.read, &(), None, usize::MAX)?.into_iter().map(|(_, row)| row);
        Ok(rows.filter(|row| row.collection_id == collection_id).collect())
    }

    /// Returns up to `limit` new indexes, as collection and index, with unchecked older segments.
    pub fn starts(&self, limit: usize) -> io::Result<Vec<(i64, i64)>> {
        let page = INDEX_STARTS.page(self.read, &(), None, limit)?;
        Ok(page.into_iter().map(|(key, _)| key).collect())
    }

    /// Returns the rows of a segment's indexes, including dropped indexes.
    pub fn indexes(&self, segment_id: i64) -> io::Result<Vec<store::SegmentIndex>> {
        indexes_of(self.read, segment_id)
    }

    /// Returns the settings with which commands queue tasks.
    pub fn rules(&self) -> io::Result<TaskRules> {
        TaskRules::read(self.read)
    }

    /// Returns the totals of a collection's flushed segments.
    pub fn flushed_totals(&self, collection_id: i64) -> io::Result<store::FlushedTotals> {
        FLUSHED_TOTALS.get_or_default(self.read, &collection_id)
    }

    /// Returns the progress of an index.
    pub fn index_totals(&self, collection_id: i64, index_id: i64) -> io::Result<store::IndexTotals> {
        INDEX_TOTALS.get_or_default(self.read, &(collection_id, index_id))
    }

    pub fn index(&self, segment_id: i64, index_id: i64) -> io::Result<Option<store::SegmentIndex>> {
        SEGMENT_INDEXES.get(self.read, &(segment_id, index_id))
    }

    /// Returns a check of which segments of a collection queries can use.
    pub fn covered(&self, collection_id: i64) -> io::Result<Covered<'a>> {
        Covered::of(self.read, collection_id)
    }
}

pub(super) fn indexes_of(read: &dyn Read, segment_id: i64) -> io::Result<Vec<store::SegmentIndex>> {
    let page = SEGMENT_INDEXES.page(read, &segment_id, None, MAX_SEGMENT_INDEXES)?;
    Ok(page.into_iter().map(|(_, row)| row).collect())
}
