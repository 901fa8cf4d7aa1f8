//! Sets the state of segments directly (Milvus' SetSegmentState and MarkSegmentsDropped).

use std::fmt;

use serde::{Deserialize, Serialize};

use super::channel::LIVE_STATES;
use super::{DROP_BATCH_SIZE, Done, rows};
use crate::error::Rejection;
use crate::pb::common::SegmentState;
use crate::pb::store;
use crate::state::data::collection_snapshot::SnapshotView;
use crate::state::engine::limits::test_scaled;
use crate::state::engine::tables::{SEGMENT_INDEXES, SEGMENTS};
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Sets the state of segments. Unknown ids are skipped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetSegmentState {
    pub segments: Vec<i64>,
    /// A `common.SegmentState`.
    pub state: i32,
}

impl Apply for SetSegmentState {
    const NAME: &'static str = "set_segment_state";
    type Reply = Done;

    fn flags(&self) -> Flags {
        Flags::IDEMPOTENT | Flags::FREES_SPACE | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Done, ApplyError> {
        let state = SegmentState::try_from(self.state)
            .map_err(|_| Rejection::invalid(format!("there is no segment state {}", self.state)))?;
        // Sweeps of a vchannel or a partition search only these states.
        if state != SegmentState::Dropped && !LIVE_STATES.contains(&state) {
            return Err(Rejection::invalid(format!("no segment is {}", state.as_str_name())).into());
        }
        if self.segments.len() > test_scaled(DROP_BATCH_SIZE) {
            let detail = format!("{} segments, at most {DROP_BATCH_SIZE} at once", self.segments.len());
            return Err(Rejection::ParameterTooLarge { detail }.into());
        }
        for id in &self.segments {
            let Some(mut row) = SEGMENTS.get(ctx.txn, id)? else { continue };
            match state {
                SegmentState::Dropped => rows::drop_segment(ctx, row)?,
                // A dropped segment stays dropped, because its files may be deleted.
                _ if row.state() == SegmentState::Dropped => {}
                _ if SnapshotView::new(ctx.txn).is_hidden(&row)? => {}
                _ => {
                    check_transition(ctx, &row, state)?;
                    row.set_state(state);
                    rows::write(ctx.txn, &row)?;
                    rows::emit_changed(ctx, &row);
                }
            }
        }
        Ok(Done)
    }
}

impl fmt::Display for SetSegmentState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "set segment state={} ids={:?}", self.state, self.segments)
    }
}

/// Rejects moving an indexed segment out of Flushed, because the index progress totals would never count it again.
fn check_transition(ctx: &CommandContext<'_, '_>, row: &store::Segment, state: SegmentState) -> Result<(), ApplyError> {
    let leaves_flushed = row.state() == SegmentState::Flushed && state != SegmentState::Flushed;
    if !ctx.rules.indexed_segments_stay_flushed() || !leaves_flushed {
        return Ok(());
    }
    if SEGMENT_INDEXES.page(ctx.txn, &row.id, None, 1)?.is_empty() {
        Ok(())
    } else {
        Err(Rejection::invalid(format!("segment {} has indexes, so it can only be dropped", row.id)).into())
    }
}
