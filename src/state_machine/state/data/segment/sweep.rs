//! Drops the segments of dropped partitions and truncated collections. Each command drops a bounded batch. A table row
//! records the remaining work, which the leader resumes with further commands.

use std::io;

use serde::{Deserialize, Serialize};

use super::{DROP_BATCH_SIZE, SegmentReply, collection_of, rows, state_key};
use crate::error::Rejection;
use crate::pb::common::SegmentState;
use crate::pb::store;
use crate::state::data::collection_snapshot::{self, SnapshotView};
use crate::state::data::task;
use crate::state::engine::context::{ApplyError, CommandContext};
use crate::state::engine::event::Event;
use crate::state::engine::limits::test_scaled;
use crate::state::engine::table::KeyName;
use crate::state::engine::tables::{
    CHANNEL_SEGMENTS, CHECKPOINTS, COLLECTION_SEGMENTS, SEGMENT_INDEXES, SEGMENT_SWEEPS, SEGMENTS, TRUNCATIONS,
};

/// The first apply version in which a segment with indexes cannot return to an earlier state.
const STAYS_FLUSHED_SINCE: u32 = 10;

/// Sets the state of segments. Unknown ids are skipped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetSegmentState {
    pub segments: Vec<i64>,
    /// A `common.SegmentState`.
    pub state: i32,
}

impl SetSegmentState {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<SegmentReply, ApplyError> {
        let state = SegmentState::try_from(self.state)
            .map_err(|_| Rejection::invalid(format!("there is no segment state {}", self.state)))?;
        // Sweeps of a vchannel or a partition search only these states.
        if state != SegmentState::Dropped && !super::channel::LIVE_STATES.contains(&state) {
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
        Ok(SegmentReply::Done)
    }
}

/// Rejects moving an indexed segment out of Flushed, because the index progress totals would never count it again.
fn check_transition(ctx: &CommandContext<'_, '_>, row: &store::Segment, state: SegmentState) -> Result<(), ApplyError> {
    let leaves_flushed = row.state() == SegmentState::Flushed && state != SegmentState::Flushed;
    if ctx.apply_version < STAYS_FLUSHED_SINCE || !leaves_flushed {
        return Ok(());
    }
    if SEGMENT_INDEXES.page(ctx.txn, &row.id, None, 1)?.is_empty() {
        Ok(())
    } else {
        Err(Rejection::invalid(format!("segment {} has indexes, so it can only be dropped", row.id)).into())
    }
}

/// Drops the segments of a dropped partition. L0 segments that apply to all partitions are kept.
pub(crate) fn on_partition_dropped(
    ctx: &mut CommandContext<'_, '_>,
    collection_id: i64,
    partition_id: i64,
) -> Result<(), ApplyError> {
    task::on_partition_dropped(ctx.txn, collection_id, partition_id)?;
    collection_snapshot::on_rows_changed(ctx.txn, collection_id, None)?;
    sweep_partition(ctx, (collection_id, partition_id), &store::SegmentSweep::default())?;
    Ok(())
}

pub(super) fn resume_partition(
    ctx: &mut CommandContext<'_, '_>,
    collection_id: i64,
    partition_id: i64,
) -> Result<SegmentReply, ApplyError> {
    let key = (collection_id, partition_id);
    match SEGMENT_SWEEPS.get(ctx.txn, &key)? {
        Some(sweep) => sweep_partition(ctx, key, &sweep),
        None => Ok(SegmentReply::Done),
    }
}

fn sweep_partition(
    ctx: &mut CommandContext<'_, '_>,
    key: (i64, i64),
    sweep: &store::SegmentSweep,
) -> Result<SegmentReply, ApplyError> {
    let (collection_id, partition_id) = key;
    let after = (sweep.after != 0).then_some((collection_id, partition_id, sweep.after));
    let page = COLLECTION_SEGMENTS.page(ctx.txn, &key, after.as_ref(), test_scaled(DROP_BATCH_SIZE))?;
    for ((_, _, id), _) in &page {
        drop_by_id(ctx, *id)?;
    }
    match page.last() {
        Some(((_, _, after), _)) if page.len() == test_scaled(DROP_BATCH_SIZE) => {
            SEGMENT_SWEEPS.put(ctx.txn, &key, &store::SegmentSweep { after: *after });
            Ok(SegmentReply::More)
        }
        _ => {
            if sweep.after != 0 {
                SEGMENT_SWEEPS.delete(ctx.txn, &key);
            }
            Ok(SegmentReply::Done)
        }
    }
}

/// Records that the vchannel's WAL contains a truncation of its collection at `until_ts`.
pub(crate) fn on_truncated(ctx: &mut CommandContext<'_, '_>, vchannel: &str, until_ts: u64) -> Result<(), ApplyError> {
    collection_snapshot::on_rows_changed(ctx.txn, collection_of(vchannel).unwrap_or_default(), Some(until_ts))?;
    let vchannel = vchannel.to_owned();
    let old_ts = TRUNCATIONS.get_or_default(ctx.txn, &vchannel)?.until_ts;
    TRUNCATIONS.put(ctx.txn, &vchannel, &store::Truncation { until_ts: until_ts.max(old_ts) });
    sweep_channel(ctx, &vchannel)?;
    Ok(())
}

/// Resumes a pending truncation once the vchannel's checkpoint, now at `ts`, has reached it.
pub(super) fn on_checkpoint(ctx: &mut CommandContext<'_, '_>, vchannel: &String, ts: u64) -> Result<(), ApplyError> {
    if TRUNCATIONS.get(ctx.txn, vchannel)?.is_some_and(|row| row.until_ts <= ts) {
        sweep_channel(ctx, vchannel)?;
    }
    Ok(())
}

/// Drops the segments that are older than a truncation. Does nothing until the checkpoint has reached the truncation,
/// so that no older segment can appear afterwards.
pub(super) fn sweep_channel(ctx: &mut CommandContext<'_, '_>, vchannel: &String) -> Result<SegmentReply, ApplyError> {
    let Some(row) = TRUNCATIONS.get(ctx.txn, vchannel)? else { return Ok(SegmentReply::Done) };
    let checkpoint = CHECKPOINTS.get_or_default(ctx.txn, vchannel)?.position.unwrap_or_default();
    if checkpoint.timestamp < row.until_ts {
        return Ok(SegmentReply::Done);
    }
    let mut dropped = 0;
    for state in super::channel::LIVE_STATES {
        let prefix = (KeyName::from(vchannel.clone()), state_key(state));
        let mut after = None;
        loop {
            let page = CHANNEL_SEGMENTS.page(ctx.txn, &prefix, after.as_ref(), test_scaled(DROP_BATCH_SIZE))?;
            let Some((last, _)) = page.last().cloned() else { break };
            for ((_, (_, id)), _) in &page {
                if dropped == test_scaled(DROP_BATCH_SIZE) {
                    return Ok(SegmentReply::More);
                }
                let Some(segment) = SEGMENTS.get(ctx.txn, id)? else { return Err(SEGMENTS.missing(id).into()) };
                if segment.end_ts().is_some_and(|end_ts| end_ts <= row.until_ts) {
                    rows::drop_segment(ctx, segment)?;
                    dropped += 1;
                }
            }
            after = Some(last);
        }
    }
    TRUNCATIONS.delete(ctx.txn, vchannel);
    let collection_id = collection_of(vchannel).unwrap_or_default();
    crate::state::serving::unserved::on_truncation(ctx, collection_id)?;
    // Compactions of the vchannel were held back until now.
    rows::emit_once(ctx, Event::SegmentsChanged { collection_id });
    Ok(SegmentReply::Done)
}

fn drop_by_id(ctx: &mut CommandContext<'_, '_>, id: i64) -> io::Result<()> {
    let row = SEGMENTS.get(ctx.txn, &id)?.ok_or_else(|| SEGMENTS.missing(&id))?;
    rows::drop_segment(ctx, row)
}
