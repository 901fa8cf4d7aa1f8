//! The progress of an index over all flushed segments of the collection, as Milvus counts it. Growing segments do not
//! count.

use std::io;

use roost_core::pb::common::IndexState;
use roost_core::pb::store;
use roost_core::state::View;

/// The progress of one index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Progress {
    pub(super) state: IndexState,
    pub(super) fail_reason: String,
    pub(super) total_rows: i64,
    pub(super) indexed_rows: i64,
    pub(super) pending_rows: i64,
    /// The oldest and the newest engine version of the built segments; `None` if no segment is built.
    pub(super) versions: Option<(i32, i32)>,
}

impl Progress {
    pub(super) fn of(view: &View<'_>, index: &store::Index) -> io::Result<Self> {
        let flushed = view.builds().flushed_totals(index.collection_id)?;
        Ok(Self::between(&flushed, view.builds().index_totals(index.collection_id, index.id)?))
    }

    fn between(flushed: &store::FlushedTotals, built: store::IndexTotals) -> Self {
        let state = match built {
            _ if built.failed_segments > 0 => IndexState::Failed,
            // Segments that are not sorted yet have no row for the index at all.
            _ if built.finished_segments < flushed.segments => IndexState::InProgress,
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
