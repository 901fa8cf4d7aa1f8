//! The unfinished backfill of a collection's functions. Planning, index progress, statistics and problems all read it
//! here, so they agree.

use std::io;

use roost_state_machine::pb::common::{SegmentLevel, SegmentState};
use roost_state_machine::pb::store;
use roost_state_machine::state::data::collection_snapshot::SnapshotView;
use roost_state_machine::state::data::task::FunctionOutput;
use roost_state_machine::state::{View, physical_ms};

use crate::recovery::searched_ids;

#[derive(Debug, Default)]
pub(crate) struct Backfill {
    /// The segments that lack an output. A replaced one counts for as long as queries read it.
    pub pending: Vec<(store::Segment, Vec<FunctionOutput>)>,
    /// The number of live segments with rows. `None` if the collection has no such function.
    pub segments: Option<usize>,
    /// The ids of the outputs that proxies do not see yet.
    pub hidden: Vec<i64>,
}

/// How far the backfill of a collection's hidden outputs is.
#[derive(Debug)]
pub enum BackfillStage {
    /// Segments lack an output, or such segments may yet appear.
    Running,
    /// Every target that is read from now on has the outputs of this row for all rows.
    Unserved(Box<store::Collection>),
    /// Nothing is hidden, or the collection is gone.
    Done,
}

impl BackfillStage {
    pub fn read(view: &View<'_>, collection_id: i64) -> io::Result<Self> {
        let row = view.collection_by_id(collection_id)?.filter(|row| row.backfilling_names().is_some());
        let Some(row) = row else { return Ok(BackfillStage::Done) };
        let is_running = may_get_older_rows(view, &row)? || !Backfill::read(view, &row)?.pending.is_empty();
        Ok(if is_running { BackfillStage::Running } else { BackfillStage::Unserved(Box::new(row)) })
    }
}

/// Whether a streaming node, a restore or an import may yet add a segment without an output.
fn may_get_older_rows(view: &View<'_>, collection: &store::Collection) -> io::Result<bool> {
    for task in view.broadcasts().undelivered(collection.id)? {
        if view.broadcasts().changes_schema(&task)? {
            return Ok(true);
        }
    }
    // The segments of later jobs get the outputs when they are sorted.
    let altered_ms = physical_ms(collection.updated_ts);
    for id in view.imports().open_job_ids()? {
        if view.imports().job(id)?.is_some_and(|job| job.collection_id == collection.id && job.created_ms <= altered_ms)
        {
            return Ok(true);
        }
    }
    SnapshotView::new(view.as_ref()).is_restoring(collection.id)
}

impl Backfill {
    pub(crate) fn read(view: &View<'_>, collection: &store::Collection) -> io::Result<Self> {
        let outputs = view.tasks().function_outputs(collection)?;
        if outputs.is_empty() {
            return Ok(Backfill::default());
        }
        let mut pending = Vec::new();
        let mut live = 0;
        for vchannel in &collection.vchannels {
            let segments = view.segments().summaries(vchannel)?;
            let searched = searched_ids(view, collection.id, &segments)?;
            for row in segments.into_iter().filter(|row| row.level() != SegmentLevel::L0 && !row.importing) {
                let is_live = row.state() != SegmentState::Dropped;
                live += usize::from(is_live);
                let missing = if is_live || searched.contains(&row.id) { outputs.missing(&row)? } else { Vec::new() };
                if !missing.is_empty() {
                    pending.push((row, missing));
                }
            }
        }
        Ok(Backfill { pending, segments: Some(live), hidden: collection.hidden_outputs()? })
    }

    /// Returns how many rows lack the field, and at least one while it is hidden or a segment has no rows on record.
    pub(crate) fn rows_without(&self, field_id: i64) -> i64 {
        let lacking =
            self.pending.iter().filter(|(_, missing)| missing.iter().any(|output| output.field_id == field_id));
        let rows = lacking.map(|(row, _)| row.rows.max(1)).fold(0, i64::saturating_add);
        rows.max(i64::from(self.hidden.contains(&field_id)))
    }

    /// Returns the segment that has waited longest, and since which hybrid timestamp.
    pub(crate) fn oldest(&self) -> Option<(i64, u64)> {
        let waits =
            self.pending.iter().flat_map(|(row, missing)| missing.iter().map(|output| (row.id, output.since_ts)));
        waits.min_by_key(|(_, since_ts)| *since_ts)
    }
}
