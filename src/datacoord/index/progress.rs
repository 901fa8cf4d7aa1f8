//! The progress of an index over all flushed segments of the collection, as Milvus counts it. Growing segments do not
//! count.

use std::collections::{BTreeSet, HashMap};
use std::fmt::Write;
use std::io;

use roost_core::pb::common::{IndexState, SegmentLevel, SegmentState};
use roost_core::pb::store::{self, TaskKind};
use roost_core::state::View;

/// Maximum number of failed segments that an answer names.
const REASONS_MAX: usize = 16;
/// The `last_expire_ts` of imported segments and of their sorted successors.
const IMPORTED_TS: u64 = u64::MAX;

/// How a client's call counts the results of merges that lack the index.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Counting {
    /// Their inputs count instead. Merges that began after this timestamp do not change the state, so that a wait for
    /// the index ends, and not before all rows have had it. 0: the creation of the index.
    Until(u64),
    /// They count like all other segments.
    Now,
}

/// The progress of one index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Progress {
    pub(crate) state: IndexState,
    pub(crate) fail_reason: String,
    pub(crate) total_rows: i64,
    pub(crate) indexed_rows: i64,
    pub(crate) pending_rows: i64,
    /// The oldest and the newest engine version of the built segments; `None` if no segment is built.
    pub(crate) versions: Option<(i32, i32)>,
}

impl Progress {
    /// Returns the progress from the totals, in which every flushed segment counts.
    pub(crate) fn of(view: &View<'_>, index: &store::Index) -> io::Result<Self> {
        let flushed = view.tasks().flushed_totals(index.collection_id)?;
        let mut progress = Self::between(&flushed, view.tasks().index_totals(index.collection_id, index.id)?);
        if progress.state == IndexState::InProgress {
            progress.fail_reason = retried(view, index)?;
        }
        Ok(progress)
    }

    /// Returns the progress that clients see for indexes of one collection. Reads the segments once, and only while
    /// some lack an index.
    pub(crate) fn for_clients(view: &View<'_>, indexes: &[store::Index], counting: Counting) -> io::Result<Vec<Self>> {
        let mut channels = None;
        let mut all = Vec::with_capacity(indexes.len());
        for index in indexes {
            let totals = Self::of(view, index)?;
            if totals.state == IndexState::Finished {
                all.push(totals);
                continue;
            }
            if channels.is_none() {
                channels = Some(segments_by_channel(view, index.collection_id)?);
            }
            let mut lacking = Lacking::default();
            for segments in channels.iter().flatten() {
                lacking.add_channel(view, index, counting, segments)?;
            }
            all.push(totals.judged_by(lacking, view, index)?);
        }
        Ok(all)
    }

    fn judged_by(self, lacking: Lacking, view: &View<'_>, index: &store::Index) -> io::Result<Self> {
        let (state, fail_reason) = match lacking {
            Lacking { failed: 1.., .. } => (IndexState::Failed, lacking.reasons),
            Lacking { is_awaited: true, .. } => (IndexState::InProgress, retried(view, index)?),
            _ => (IndexState::Finished, String::new()),
        };
        // Inputs still contain the rows that the merge has removed.
        let indexed_rows = self.indexed_rows.saturating_add(lacking.rows_of_inputs).min(self.total_rows);
        Ok(Progress { state, fail_reason, indexed_rows, ..self })
    }

    fn between(flushed: &store::FlushedTotals, built: store::IndexTotals) -> Self {
        let state = match built {
            _ if built.failed_segments > 0 => IndexState::Failed,
            // Segments that are not sorted yet have no row for the index at all. Those without rows never get one.
            _ if built.finished_segments < flushed.segments && built.finished_rows < flushed.rows => {
                IndexState::InProgress
            }
            _ => IndexState::Finished,
        };
        let versions = || built.engine_versions.keys();
        Progress {
            state,
            total_rows: flushed.rows,
            indexed_rows: built.finished_rows,
            pending_rows: flushed.rows.saturating_sub(built.finished_rows).max(0),
            versions: versions().next().copied().zip(versions().next_back().copied()),
            fail_reason: built.fail_reason,
        }
    }
}

fn segments_by_channel(view: &View<'_>, collection_id: i64) -> io::Result<Vec<Vec<store::Segment>>> {
    let vchannels = view.collection_by_id(collection_id)?.unwrap_or_default().vchannels;
    vchannels.iter().map(|vchannel| view.segments().outlines(vchannel)).collect()
}

/// Whether the segment gets indexes. One of storage V3 may be flushed although its logs count no rows.
fn is_indexable(row: &store::Segment) -> bool {
    row.state() == SegmentState::Flushed && row.level() != SegmentLevel::L0 && row.rows > 0
}

/// Whether the segment had all its rows at this time. An imported one has no such time, and counts once it is visible.
fn is_older(row: &store::Segment, ts: u64) -> bool {
    if row.last_expire_ts == IMPORTED_TS { !row.importing } else { row.last_expire_ts <= ts }
}

/// The segments of a vchannel by id, in any state.
type Known<'s> = HashMap<i64, &'s store::Segment>;

/// Whether a segment without the index has rows from before this time that never had it, not even in its inputs.
fn has_older_rows(
    view: &View<'_>,
    index: &store::Index,
    known: &Known<'_>,
    row: &store::Segment,
    ts: u64,
) -> io::Result<bool> {
    let mut open = vec![row];
    let mut seen = BTreeSet::new();
    while let Some(row) = open.pop() {
        if is_older(row, ts) {
            return Ok(true);
        }
        for input in row.compaction_from.iter().filter(|id| seen.insert(**id)).filter_map(|id| known.get(id)) {
            if view.tasks().index(input.id, index.id)?.is_none_or(|built| built.state() != IndexState::Finished) {
                open.push(input);
            }
        }
    }
    Ok(false)
}

/// Returns why a build of the index, or else a sort that precedes it, is tried again. Empty if none is.
fn retried(view: &View<'_>, index: &store::Index) -> io::Result<String> {
    if let Some(failure) = view.tasks().failures_of_index(index.collection_id, index.id, 1)?.pop() {
        return Ok(format!("{}: its build {failure};", failure.segment_id));
    }
    let others = view.tasks().failures_of_index(index.collection_id, 0, usize::MAX)?;
    let sort = others.iter().find(|failure| failure.kind() == TaskKind::Sort);
    Ok(sort.map(|failure| format!("{}: its sort {failure};", failure.segment_id)).unwrap_or_default())
}

/// The flushed segments without the index.
#[derive(Default)]
struct Lacking {
    /// Whether one of them keeps the index in progress.
    is_awaited: bool,
    failed: usize,
    reasons: String,
    /// The rows of the indexed segments that they were made from.
    rows_of_inputs: i64,
}

impl Lacking {
    /// `segments` contains all segments of a vchannel, in any state.
    fn add_channel(
        &mut self,
        view: &View<'_>,
        index: &store::Index,
        counting: Counting,
        segments: &[store::Segment],
    ) -> io::Result<()> {
        let known: Known<'_> = segments.iter().map(|row| (row.id, row)).collect();
        let mut inputs = Vec::new();
        for row in segments.iter().filter(|row| is_indexable(row)) {
            let built = view.tasks().index(row.id, index.id)?;
            if built.as_ref().is_some_and(|built| built.state() == IndexState::Finished) {
                continue;
            }
            let counts = match counting {
                Counting::Now => built.is_some() || is_older(row, index.created_ts),
                Counting::Until(0) => has_older_rows(view, index, &known, row, index.created_ts)?,
                Counting::Until(ts) => has_older_rows(view, index, &known, row, ts)?,
            };
            if counts {
                self.add(built);
            }
            inputs.extend(&row.compaction_from);
        }
        if matches!(counting, Counting::Until(_)) {
            self.add_inputs(view, index, &known, inputs)?;
        }
        Ok(())
    }

    fn add(&mut self, built: Option<store::SegmentIndex>) {
        self.is_awaited = true;
        let Some(built) = built.filter(|built| built.state() == IndexState::Failed) else { return };
        self.failed += 1;
        if self.failed <= REASONS_MAX {
            // Writing to a text cannot fail.
            let _ = write!(self.reasons, "{}: {};", built.segment_id, built.fail_reason);
        }
    }

    /// Counts the rows of these inputs that have the index, and of the inputs of the others.
    fn add_inputs(
        &mut self,
        view: &View<'_>,
        index: &store::Index,
        known: &Known<'_>,
        mut open: Vec<i64>,
    ) -> io::Result<()> {
        let mut seen = BTreeSet::new();
        while let Some(id) = open.pop() {
            let Some(input) = known.get(&id).filter(|_| seen.insert(id)) else { continue };
            match view.tasks().index(id, index.id)?.map(|built| built.state()) {
                Some(IndexState::Finished) => self.rows_of_inputs = self.rows_of_inputs.saturating_add(input.rows),
                _ => open.extend(&input.compaction_from),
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
        let built = store::IndexTotals {
            finished_segments: 1,
            finished_rows: 1000,
            engine_versions: [(0, 1)].into(),
            ..store::IndexTotals::default()
        };
        let found = Progress::between(&flushed, built.clone());
        assert_eq!((found.state, found.indexed_rows, found.pending_rows), (IndexState::InProgress, 1000, 500));
        let engine_versions = [(0, 1), (8, 1)].into();
        let all = store::IndexTotals { finished_segments: 2, finished_rows: 1500, engine_versions, ..built.clone() };
        let found = Progress::between(&flushed, all);
        assert_eq!((found.state, found.versions), (IndexState::Finished, Some((0, 8))));
        let failed = store::IndexTotals { failed_segments: 1, fail_reason: "7: no file;".into(), ..built };
        let found = Progress::between(&flushed, failed);
        assert_eq!((found.state, found.fail_reason.as_str()), (IndexState::Failed, "7: no file;"));
        let none = Progress::between(&store::FlushedTotals::default(), store::IndexTotals::default());
        assert_eq!((none.state, none.versions), (IndexState::Finished, None));
    }
}
