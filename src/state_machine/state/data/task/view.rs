//! Read-only task and segment index queries for the services.

use std::io;

use roost_machine::kv::Read;

use super::coverage::IndexCoverage;
use super::function_outputs::FunctionOutputs;
use super::rules::TaskRules;
use super::start_index::flushed_ids;
use super::totals::segment_indexes;
use super::trigger::has_flushed_rows;
use super::{exclusion, failure, queue};
use crate::pb::common::IndexState;
use crate::pb::store::{self, TaskKind};
use crate::state::View;
use crate::state::engine::table::KeyName;
use crate::state::engine::tables::{
    CLUSTERINGS, COMPACTIONS, FLUSHED_TOTALS, INDEX_BACKFILLS, INDEX_REPLACEMENTS, INDEX_TOTALS, PARTITION_STATS,
    SEGMENT_INDEXES, SEGMENT_TASKS, SEGMENTS, TASK_FAILURES, TASK_QUEUE, TASKS,
};

#[derive(Clone, Copy)]
pub struct TaskView<'a> {
    read: &'a dyn Read,
}

impl<'a> TaskView<'a> {
    pub(crate) fn new(read: &'a dyn Read) -> Self {
        TaskView { read }
    }

    /// Returns up to `limit` (rank, id) pairs in queue order, after `after`. Assigned tasks come first.
    pub fn queue(&self, after: Option<(u8, i64)>, limit: usize) -> io::Result<Vec<(u8, i64)>> {
        let page = TASK_QUEUE.page(self.read, &(), after.as_ref(), limit)?;
        Ok(page.into_iter().map(|(key, _)| key).collect())
    }

    pub fn task(&self, id: i64) -> io::Result<Option<store::Task>> {
        TASKS.get(self.read, &id)
    }

    /// Returns up to `limit` tasks after this id. A new task has a higher id than all others.
    pub fn tasks(&self, after: i64, limit: usize) -> io::Result<Vec<store::Task>> {
        TASKS.rows(self.read, &(), Some(&after), limit)
    }

    /// Whether the segment has a pending or running task of this kind. Does not work for index builds.
    pub fn has_task(&self, segment_id: i64, kind: TaskKind) -> io::Result<bool> {
        Ok(SEGMENT_TASKS.get(self.read, &(segment_id, queue::kind_key(kind), 0))?.is_some())
    }

    /// Returns up to `limit` task failures of the collections with ids above `after`.
    pub fn failures(&self, after: i64, limit: usize) -> io::Result<Vec<store::TaskFailure>> {
        let last = (after, i64::MAX, (i64::MAX, u8::MAX));
        TASK_FAILURES.rows(self.read, &(), Some(&last), limit)
    }

    /// Returns up to `limit` build failures of an index. Index id 0 selects the failures of all other task kinds.
    pub fn index_failures(
        &self,
        collection_id: i64,
        index_id: i64,
        limit: usize,
    ) -> io::Result<Vec<store::TaskFailure>> {
        TASK_FAILURES.rows(self.read, &(collection_id, index_id), None, limit)
    }

    /// Returns a segment's task failures, except for index builds.
    pub fn segment_failures(&self, segment: &store::Segment) -> io::Result<Vec<store::TaskFailure>> {
        TASK_FAILURES.rows(self.read, &(segment.collection_id, 0_i64, segment.id), None, usize::MAX)
    }

    /// Returns the failure record of the task's most-failed input. Earlier tasks of the same kind count too.
    pub fn task_failure(&self, task: &store::Task) -> io::Result<Option<store::TaskFailure>> {
        failure::for_task(self.read, task)
    }

    /// Returns the unfinished clustering compactions of one vchannel, or of all vchannels.
    pub fn clusterings(&self, vchannel: Option<&str>) -> io::Result<Vec<store::Clustering>> {
        let page = match vchannel {
            Some(vchannel) => CLUSTERINGS.page(self.read, &KeyName::from(vchannel.to_owned()), None, usize::MAX)?,
            None => CLUSTERINGS.page(self.read, &(), None, usize::MAX)?,
        };
        Ok(page.into_iter().map(|(_, row)| row).collect())
    }

    /// Returns the clustered partitions of a vchannel with the versions of their statistics.
    pub fn partition_stats(&self, vchannel: &str) -> io::Result<Vec<(i64, store::PartitionStats)>> {
        let page = PARTITION_STATS.page(self.read, &KeyName::from(vchannel.to_owned()), None, usize::MAX)?;
        Ok(page.into_iter().map(|((_, partition_id), row)| (partition_id, row)).collect())
    }

    /// Returns (collection id, index id) of every index with a failed build. Dropped indexes may be included.
    pub fn failed_indexes(&self) -> io::Result<Vec<(i64, i64)>> {
        let mut failed = Vec::new();
        INDEX_TOTALS
            .for_each(self.read, &(), |key, totals| failed.extend((totals.failed_segments > 0).then_some(key)))?;
        Ok(failed)
    }

    /// Returns the segments that a task reads, or `None` if the task is no longer needed.
    pub fn live_inputs(&self, task: &store::Task) -> io::Result<Option<Vec<store::Segment>>> {
        queue::live_inputs(self.read, task)
    }

    /// Whether a queued task must wait until another one has ended.
    pub fn is_blocked(&self, task: &store::Task) -> io::Result<bool> {
        exclusion::is_blocked(self.read, task, View::new(self.read).rules()?)
    }

    /// Whether assigning the task now would change nothing. A blocked sort needs one assignment to take its turn.
    pub fn is_waiting(&self, task: &store::Task) -> io::Result<bool> {
        let needs_turn = exclusion::needs_turn(task, View::new(self.read).rules()?);
        Ok(!needs_turn && self.is_blocked(task)?)
    }

    /// Whether a sort or a compaction will replace the segment.
    pub fn is_compacting(&self, segment_id: i64) -> io::Result<bool> {
        exclusion::is_compacting(self.read, segment_id)
    }

    /// Returns the waiting and running compactions of a vchannel. Sorts are not included.
    pub fn channel_compactions(&self, vchannel: &str) -> io::Result<Vec<store::Task>> {
        exclusion::channel_compactions(self.read, vchannel)
    }

    /// Whether the collection has an unfinished compaction that was queued before `id`. A manual compaction skips the
    /// inputs of that compaction, so it must wait for it.
    pub fn has_earlier_compaction(&self, collection_id: i64, id: i64) -> io::Result<bool> {
        exclusion::has_earlier(self.read, collection_id, id)
    }

    /// Returns the record of a manual compaction.
    pub fn compaction(&self, id: i64) -> io::Result<Option<store::Compaction>> {
        COMPACTIONS.get(self.read, &id)
    }

    /// Returns the recorded compactions with greater ids.
    pub fn compactions_after(&self, id: i64) -> io::Result<Vec<store::Compaction>> {
        COMPACTIONS.rows(self.read, &(), Some(&id), usize::MAX)
    }

    /// Returns a collection's manual compactions. Scans the whole table, which stays small because records expire.
    pub fn collection_compactions(&self, collection_id: i64) -> io::Result<Vec<store::Compaction>> {
        let rows = COMPACTIONS.page(self.read, &(), None, usize::MAX)?.into_iter().map(|(_, row)| row);
        Ok(rows.filter(|row| row.collection_id == collection_id).collect())
    }

    /// Returns (collection id, index id) of the indexes that are going to replace another one.
    pub fn successors(&self) -> io::Result<Vec<(i64, i64)>> {
        let page = INDEX_REPLACEMENTS.page(self.read, &(), None, usize::MAX)?;
        Ok(page.into_iter().map(|(key, _)| key).collect())
    }

    pub fn replacement(&self, collection_id: i64, successor_id: i64) -> io::Result<store::IndexReplacement> {
        INDEX_REPLACEMENTS.get_or_default(self.read, &(collection_id, successor_id))
    }

    /// Returns the flushed segment of a vchannel that follows the id `after`, and whether it waits for this index. An
    /// unsorted one does not: its sorted successor gets the indexes.
    pub fn next_flushed(&self, vchannel: &str, after: i64, index_id: i64) -> io::Result<Option<(i64, bool)>> {
        let Some(id) = flushed_ids(self.read, vchannel, after, 1)?.pop() else { return Ok(None) };
        let segment = SEGMENTS.require(self.read, &id)?;
        let is_built = self.index(id, index_id)?.is_some_and(|build| build.state() == IndexState::Finished);
        Ok(Some((id, segment.sorted && has_flushed_rows(&segment) && !is_built)))
    }

    /// Returns (collection id, index id) of up to `limit` indexes whose backfill is unfinished.
    pub fn backfills(&self, limit: usize) -> io::Result<Vec<(i64, i64)>> {
        let page = INDEX_BACKFILLS.page(self.read, &(), None, limit)?;
        Ok(page.into_iter().map(|(key, _)| key).collect())
    }

    /// Returns the rows of a segment's indexes, including dropped indexes.
    pub fn indexes(&self, segment_id: i64) -> io::Result<Vec<store::SegmentIndex>> {
        segment_indexes(self.read, segment_id)
    }

    pub fn rules(&self) -> io::Result<TaskRules> {
        TaskRules::read(self.read)
    }

    pub fn flushed_totals(&self, collection_id: i64) -> io::Result<store::FlushedTotals> {
        FLUSHED_TOTALS.get_or_default(self.read, &collection_id)
    }

    pub fn index_totals(&self, collection_id: i64, index_id: i64) -> io::Result<store::IndexTotals> {
        INDEX_TOTALS.get_or_default(self.read, &(collection_id, index_id))
    }

    pub fn index(&self, segment_id: i64, index_id: i64) -> io::Result<Option<store::SegmentIndex>> {
        SEGMENT_INDEXES.get(self.read, &(segment_id, index_id))
    }

    /// Returns a checker for whether the collection's segments are indexed and can be served.
    pub fn coverage(&self, collection_id: i64) -> io::Result<IndexCoverage<'a>> {
        IndexCoverage::new(self.read, collection_id)
    }

    /// Returns a checker for which function outputs the collection's segments lack.
    pub fn function_outputs(&self, collection: &store::Collection) -> io::Result<FunctionOutputs<'a>> {
        FunctionOutputs::new(self.read, collection)
    }
}
