//! Computes the build progress of an index over a collection's flushed segments, as Milvus does. Growing segments do
//! not count.

use std::collections::{BTreeSet, HashMap};
use std::fmt::Write;
use std::io;

use roost_state_machine::pb::common::{IndexState, SegmentLevel, SegmentState};
use roost_state_machine::pb::store::{self, TaskKind};
use roost_state_machine::state::{View, backfilled_fields};

use crate::backfill::Backfill;

/// Maximum number of failed segments listed in a response.
const REASONS_MAX: usize = 16;
/// The `last_expire_ts` of imported segments and of their sorted successors.
const IMPORTED_TS: u64 = u64::MAX;

/// How a progress request counts compaction outputs that are not indexed yet.
#[derive(Clone, Copy, Debug)]
pub(crate) enum CountMode {
    /// An output's indexed inputs count in its place. Only rows that were written by this timestamp and never indexed
    /// keep the index in progress, so compactions cannot prolong a client's wait. 0 means the index's creation time.
    Until(u64),
    /// Compaction outputs count like any other segment.
    Now,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct IndexProgress {
    pub(crate) state: IndexState,
    pub(crate) fail_reason: String,
    pub(crate) total_rows: i64,
    pub(crate) indexed_rows: i64,
    pub(crate) pending_rows: i64,
    /// The oldest and the newest engine version of the built segments; `None` if no segment is built.
    pub(crate) versions: Option<(i32, i32)>,
}

impl IndexProgress {
    /// Returns the progress from the state machine's running totals, in which every flushed segment counts.
    pub(crate) fn read(view: &View<'_>, index: &store::Index) -> io::Result<Self> {
        let backfill = read_backfill(view, std::slice::from_ref(index))?;
        Self::of_builds(view, index)?.with_backfill(&backfill, index).with_replacement(view, index)
    }

    fn of_builds(view: &View<'_>, index: &store::Index) -> io::Result<Self> {
        let flushed = view.tasks().flushed_totals(index.collection_id)?;
        let mut progress = Self::from_totals(&flushed, view.tasks().index_totals(index.collection_id, index.id)?);
        if progress.state == IndexState::InProgress {
            progress.fail_reason = retry_reason(view, index)?;
        }
        Ok(progress)
    }

    /// Returns the client-visible progress of a collection's indexes. Reads the segments at most once, and only if an
    /// index is unfinished.
    pub(crate) fn for_clients(view: &View<'_>, indexes: &[store::Index], mode: CountMode) -> io::Result<Vec<Self>> {
        let mut channels = None;
        let mut results = Vec::with_capacity(indexes.len());
        for index in indexes {
            let totals = Self::of_builds(view, index)?;
            if totals.state == IndexState::Finished {
                results.push(totals);
                continue;
            }
            if channels.is_none() {
                channels = Some(segments_by_channel(view, index.collection_id)?);
            }
            let mut unindexed = UnindexedSegments::default();
            for segments in channels.iter().flatten() {
                unindexed.add_channel(view, index, mode, segments)?;
            }
            results.push(totals.with_unindexed(unindexed, view, index)?);
        }
        let backfill = read_backfill(view, indexes)?;
        let complete =
            |(progress, index): (Self, _)| progress.with_backfill(&backfill, index).with_replacement(view, index);
        results.into_iter().zip(indexes).map(complete).collect()
    }

    /// A successor is in progress until it has taken over.
    fn with_replacement(self, view: &View<'_>, index: &store::Index) -> io::Result<Self> {
        if index.replaces().is_none() || self.state == IndexState::Failed {
            return Ok(self);
        }
        let wait_reason = view.tasks().replacement(index.collection_id, index.id)?.wait_reason;
        let fail_reason = if wait_reason.is_empty() { self.fail_reason } else { wait_reason };
        Ok(IndexProgress { state: IndexState::InProgress, fail_reason, ..self })
    }

    /// Clients wait for the index of an added function to learn when all rows can be searched.
    fn with_backfill(self, backfill: &Backfill, index: &store::Index) -> Self {
        let rows = backfill.rows_without(index.field_id);
        if rows == 0 {
            return self;
        }
        IndexProgress {
            state: if self.state == IndexState::Finished { IndexState::InProgress } else { self.state },
            indexed_rows: self.indexed_rows.min(self.total_rows.saturating_sub(rows)).max(0),
            pending_rows: self.pending_rows.max(rows.min(self.total_rows)).max(1),
            ..self
        }
    }

    fn with_unindexed(self, unindexed: UnindexedSegments, view: &View<'_>, index: &store::Index) -> io::Result<Self> {
        let (state, fail_reason) = match unindexed {
            UnindexedSegments { failed: 1.., .. } => (IndexState::Failed, unindexed.reasons),
            UnindexedSegments { is_pending: true, .. } => (IndexState::InProgress, retry_reason(view, index)?),
            _ => (IndexState::Finished, String::new()),
        };
        // Cap the sum, because compaction inputs still contain the deleted rows that their outputs lack.
        let indexed_rows = self.indexed_rows.saturating_add(unindexed.input_rows).min(self.total_rows);
        Ok(IndexProgress { state, fail_reason, indexed_rows, ..self })
    }

    fn from_totals(flushed: &store::FlushedTotals, totals: store::IndexTotals) -> Self {
        let state = match totals {
            _ if totals.failed_segments > 0 => IndexState::Failed,
            // Unsorted segments have no index record yet, and empty segments never get one.
            _ if totals.finished_segments < flushed.segments && totals.finished_rows < flushed.rows => {
                IndexState::InProgress
            }
            _ => IndexState::Finished,
        };
        let versions = || totals.engine_versions.keys();
        IndexProgress {
            state,
            total_rows: flushed.rows,
            indexed_rows: totals.finished_rows,
            pending_rows: flushed.rows.saturating_sub(totals.finished_rows).max(0),
            versions: versions().next().copied().zip(versions().next_back().copied()),
            fail_reason: totals.fail_reason,
        }
    }
}

/// Reads the backfill, unless none of these indexes of one collection is on a function's output.
fn read_backfill(view: &View<'_>, indexes: &[store::Index]) -> io::Result<Backfill> {
    let collection = indexes.first().map(|index| view.collection_by_id(index.collection_id)).transpose()?;
    let Some(collection) = collection.flatten() else { return Ok(Backfill::default()) };
    let outputs = backfilled_fields(&collection.decoded_schema()?);
    if !indexes.iter().any(|index| outputs.contains(&index.field_id)) {
        return Ok(Backfill::default());
    }
    Backfill::read(view, &collection)
}

fn segments_by_channel(view: &View<'_>, collection_id: i64) -> io::Result<Vec<Vec<store::Segment>>> {
    let vchannels = view.collection_by_id(collection_id)?.unwrap_or_default().vchannels;
    vchannels.iter().map(|vchannel| view.segments().summaries(vchannel)).collect()
}

/// Whether the segment gets indexes. The row check skips flushed storage V3 segments whose binlogs report no rows.
fn is_indexable(row: &store::Segment) -> bool {
    row.state() == SegmentState::Flushed && row.level() != SegmentLevel::L0 && row.rows > 0
}

/// Whether all rows were written by `ts`. An imported segment has no write time, and counts once it is visible.
fn existed_at(row: &store::Segment, ts: u64) -> bool {
    if row.last_expire_ts == IMPORTED_TS { !row.importing } else { row.last_expire_ts <= ts }
}

/// The segments of a vchannel by id, in any state.
type SegmentMap<'s> = HashMap<i64, &'s store::Segment>;

/// Whether an unindexed segment has rows from before `ts` that were never indexed, not even in its compaction inputs.
fn has_unindexed_rows(
    view: &View<'_>,
    index: &store::Index,
    by_id: &SegmentMap<'_>,
    row: &store::Segment,
    ts: u64,
) -> io::Result<bool> {
    let mut stack = vec![row];
    let mut seen = BTreeSet::new();
    while let Some(row) = stack.pop() {
        if existed_at(row, ts) {
            return Ok(true);
        }
        for input in row.compaction_from.iter().filter(|id| seen.insert(**id)).filter_map(|id| by_id.get(id)) {
            if view.tasks().index(input.id, index.id)?.is_none_or(|build| build.state() != IndexState::Finished) {
                stack.push(input);
            }
        }
    }
    Ok(false)
}

/// Returns why an index build, or else the sort that precedes it, is being retried. Empty if there is no retry.
fn retry_reason(view: &View<'_>, index: &store::Index) -> io::Result<String> {
    if let Some(failure) = view.tasks().index_failures(index.collection_id, index.id, 1)?.pop() {
        return Ok(format!("{}: its build {failure};", failure.segment_id));
    }
    // Failures of tasks other than index builds are stored under index id 0.
    let failures = view.tasks().index_failures(index.collection_id, 0, usize::MAX)?;
    let sort = failures.iter().find(|failure| failure.kind() == TaskKind::Sort);
    Ok(sort.map(|failure| format!("{}: its sort {failure};", failure.segment_id)).unwrap_or_default())
}

/// A summary of the flushed segments that lack the index.
#[derive(Default)]
struct UnindexedSegments {
    /// Whether any of the segments keeps the index in progress.
    is_pending: bool,
    failed: usize,
    reasons: String,
    /// Row count of the indexed compaction inputs of these segments.
    input_rows: i64,
}

impl UnindexedSegments {
    /// `segments` contains all segments of a vchannel, in any state.
    fn add_channel(
        &mut self,
        view: &View<'_>,
        index: &store::Index,
        mode: CountMode,
        segments: &[store::Segment],
    ) -> io::Result<()> {
        let by_id: SegmentMap<'_> = segments.iter().map(|row| (row.id, row)).collect();
        let mut inputs = Vec::new();
        for row in segments.iter().filter(|row| is_indexable(row)) {
            let build = view.tasks().index(row.id, index.id)?;
            if build.as_ref().is_some_and(|build| build.state() == IndexState::Finished) {
                continue;
            }
            let is_counted = match mode {
                CountMode::Now => build.is_some() || existed_at(row, index.created_ts),
                CountMode::Until(0) => has_unindexed_rows(view, index, &by_id, row, index.created_ts)?,
                CountMode::Until(ts) => has_unindexed_rows(view, index, &by_id, row, ts)?,
            };
            if is_counted {
                self.add(build);
            }
            inputs.extend(&row.compaction_from);
        }
        if matches!(mode, CountMode::Until(_)) {
            self.add_inputs(view, index, &by_id, inputs)?;
        }
        Ok(())
    }

    fn add(&mut self, build: Option<store::SegmentIndex>) {
        self.is_pending = true;
        let Some(build) = build.filter(|build| build.state() == IndexState::Failed) else { return };
        self.failed += 1;
        if self.failed <= REASONS_MAX {
            // Writing to a `String` cannot fail.
            let _ = write!(self.reasons, "{}: {};", build.segment_id, build.fail_reason);
        }
    }

    /// Adds the rows of the indexed inputs in `stack`. An unindexed input is replaced by its own inputs, recursively.
    fn add_inputs(
        &mut self,
        view: &View<'_>,
        index: &store::Index,
        by_id: &SegmentMap<'_>,
        mut stack: Vec<i64>,
    ) -> io::Result<()> {
        let mut seen = BTreeSet::new();
        while let Some(id) = stack.pop() {
            let Some(input) = by_id.get(&id).filter(|_| seen.insert(id)) else { continue };
            match view.tasks().index(id, index.id)?.map(|build| build.state()) {
                Some(IndexState::Finished) => self.input_rows = self.input_rows.saturating_add(input.rows),
                _ => stack.extend(&input.compaction_from),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_index_is_done_when_every_flushed_segment_has_it() {
        let flushed = store::FlushedTotals { segments: 2, rows: 1500 };
        let partial = store::IndexTotals {
            finished_segments: 1,
            finished_rows: 1000,
            engine_versions: [(0, 1)].into(),
            ..store::IndexTotals::default()
        };
        let actual = IndexProgress::from_totals(&flushed, partial.clone());
        assert_eq!((actual.state, actual.indexed_rows, actual.pending_rows), (IndexState::InProgress, 1000, 500));
        let engine_versions = [(0, 1), (8, 1)].into();
        let complete =
            store::IndexTotals { finished_segments: 2, finished_rows: 1500, engine_versions, ..partial.clone() };
        let actual = IndexProgress::from_totals(&flushed, complete);
        assert_eq!((actual.state, actual.versions), (IndexState::Finished, Some((0, 8))));
        let failed = store::IndexTotals { failed_segments: 1, fail_reason: "7: no file;".into(), ..partial };
        let actual = IndexProgress::from_totals(&flushed, failed);
        assert_eq!((actual.state, actual.fail_reason.as_str()), (IndexState::Failed, "7: no file;"));
        let empty = IndexProgress::from_totals(&store::FlushedTotals::default(), store::IndexTotals::default());
        assert_eq!((empty.state, empty.versions), (IndexState::Finished, None));
    }
}
