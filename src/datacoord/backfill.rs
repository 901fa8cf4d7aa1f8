//! The unfinished backfill of a collection's functions. Planning, index progress, statistics and problems all read it
//! here, so they agree.

use std::io;

use roost_core::pb::common::{SegmentLevel, SegmentState};
use roost_core::pb::store;
use roost_core::state::View;
use roost_core::state::task::FunctionOutput;

use crate::recovery::searched_ids;

#[derive(Debug, Default)]
pub(crate) struct Backfill {
    /// The segments that lack an output. A replaced one counts for as long as queries read it.
    pub pending: Vec<(store::Segment, Vec<FunctionOutput>)>,
    /// The number of live segments with rows. `None` if the collection has no such function.
    pub segments: Option<usize>,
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
        Ok(Backfill { pending, segments: Some(live) })
    }

    /// Returns how many rows searches of the field miss. A segment that has reported no rows yet counts as one.
    pub(crate) fn rows_without(&self, field_id: i64) -> i64 {
        let lacking =
            self.pending.iter().filter(|(_, missing)| missing.iter().any(|output| output.field_id == field_id));
        lacking.map(|(row, _)| row.rows.max(1)).fold(0, i64::saturating_add)
    }

    /// Returns the segment that has waited longest, and since which hybrid timestamp.
    pub(crate) fn oldest(&self) -> Option<(i64, u64)> {
        let waits =
            self.pending.iter().flat_map(|(row, missing)| missing.iter().map(|output| (row.id, output.since_ts)));
        waits.min_by_key(|(_, since_ts)| *since_ts)
    }
}
