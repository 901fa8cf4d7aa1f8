//! Drops segments together with their partition, or because their collection was truncated. One command drops a bounded
//! number. A row records the rest, and the leader continues from it.

use std::io;

use serde::{Deserialize, Serialize};

use super::{DROPPED_AT_ONCE, SegmentReply, collection_of, rows, state_key};
use crate::error::Rejection;
use crate::pb::common::SegmentState;
use crate::pb::store;
use crate::state::collection_snapshot::SnapshotView;
use crate::state::context::{CommandContext, Refusal};
use crate::state::event::Event;
use crate::state::limits::scaled;
use crate::state::table::Name;
use crate::state::tables::{
    CHANNEL_SEGMENTS, CHECKPOINTS, COLLECTION_SEGMENTS, SEGMENT_INDEXES, SEGMENT_SWEEPS, SEGMENTS, TRUNCATIONS,
};
use crate::state::task;

/// The first apply version in which a segment with indexes cannot return to an earlier state.
const STAYS_FLUSHED_SINCE: u32 = 10;

/// Sets the state of segments. Unknown ids are skipped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetState {
    pub segments: Vec<i64>,
    /// A `common.SegmentState`.
    pub state: i32,
}

impl SetState {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<SegmentReply, Refusal> {
        let state = SegmentState::try_from(self.state)
            .map_err(|_| Rejection::invalid(format!("there is no segment state {}", self.state)))?;
        // Sweeps of a vchannel or a partition search only these states.
        if state != SegmentState::Dropped && !super::channel::LIVE.contains(&state) {
            return Err(Rejection::invalid(format!("no segment is {}", state.as_str_name())).into());
        }
        if self.segments.len() > scaled(DROPPED_AT_ONCE) {
            let detail = format!("{} segments, at most {DROPPED_AT_ONCE} at once", self.segments.len());
            return Err(Rejection::ParameterTooLarge { detail }.into());
        }
        for id in &self.segments {
            let Some(mut row) = SEGMENTS.get(ctx.txn, id)? else { continue };
            match state {
                SegmentState::Dropped => rows::drop_one(ctx, row)?,
                // A dropped segment stays dropped, because its files may be deleted.
                _ if row.state() == SegmentState::Dropped => {}
                _ if SnapshotView::new(ctx.txn).hides(&row)? => {}
                _ => {
                    check_unindexed(ctx, &row, state)?;
                    row.set_state(state);
                    rows::write(ctx.txn, &row)?;
                    rows::changed(ctx, &row);
                }
            }
        }
        Ok(SegmentReply::Done)
    }
}

/// The progress of an index stops counting a segment that is no longer flushed, and would never count it again.
fn check_unindexed(ctx: &CommandContext<'_, '_>, row: &store::Segment, state: SegmentState) -> Result<(), Refusal> {
    let goes_back = row.state() == SegmentState::Flushed && state != SegmentState::Flushed;
    if ctx.apply_version < STAYS_FLUSHED_SINCE || !goes_back {
        return Ok(());
    }
    match SEGMENT_INDEXES.page(ctx.txn, &row.id, None, 1)?.is_empty() {
        true => Ok(()),
        false => Err(Rejection::invalid(format!("segment {} has indexes, so it can only be dropped", row.id)).into()),
    }
}

/// Drops the segments of a dropped partition. Deletes for all partitions stay.
pub(in crate::state) fn partition_dropped(
    ctx: &mut CommandContext<'_, '_>,
    collection_id: i64,
    partition_id: i64,
) -> Result<(), Refusal> {
    task::partition_dropped(ctx.txn, collection_id, partition_id)?;
    sweep_partition(ctx, (collection_id, partition_id), &store::SegmentSweep::default())?;
    Ok(())
}

pub(super) fn partition(
    ctx: &mut CommandContext<'_, '_>,
    collection_id: i64,
    partition_id: i64,
) -> Result<SegmentReply, Refusal> {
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
) -> Result<SegmentReply, Refusal> {
    let (collection_id, partition_id) = key;
    let after = (sweep.after != 0).then_some((collection_id, partition_id, sweep.after));
    let page = COLLECTION_SEGMENTS.page(ctx.txn, &key, after.as_ref(), scaled(DROPPED_AT_ONCE))?;
    for ((_, _, id), _) in &page {
        drop_by_id(ctx, *id)?;
    }
    match page.last() {
        Some(((_, _, after), _)) if page.len() == scaled(DROPPED_AT_ONCE) => {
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

/// Records that this vchannel's log contains the truncation of its collection at this time.
pub(in crate::state) fn truncated(
    ctx: &mut CommandContext<'_, '_>,
    vchannel: &str,
    until_ts: u64,
) -> Result<(), Refusal> {
    let vchannel = vchannel.to_owned();
    let earlier = TRUNCATIONS.get_or_default(ctx.txn, &vchannel)?.until_ts;
    TRUNCATIONS.put(ctx.txn, &vchannel, &store::Truncation { until_ts: until_ts.max(earlier) });
    channel(ctx, &vchannel)?;
    Ok(())
}

/// Continues a truncation after the vchannel's checkpoint has reached this time.
pub(super) fn reached(ctx: &mut CommandContext<'_, '_>, vchannel: &String, ts: u64) -> Result<(), Refusal> {
    if TRUNCATIONS.get(ctx.txn, vchannel)?.is_some_and(|row| row.until_ts <= ts) {
        channel(ctx, vchannel)?;
    }
    Ok(())
}

/// Drops the segments from before a truncation. Does nothing until the checkpoint has passed it, so that no such
/// segment is added later.
pub(super) fn channel(ctx: &mut CommandContext<'_, '_>, vchannel: &String) -> Result<SegmentReply, Refusal> {
    let Some(row) = TRUNCATIONS.get(ctx.txn, vchannel)? else { return Ok(SegmentReply::Done) };
    let saved = CHECKPOINTS.get_or_default(ctx.txn, vchannel)?.position.unwrap_or_default();
    if saved.timestamp < row.until_ts {
        return Ok(SegmentReply::Done);
    }
    let mut dropped = 0;
    for state in super::channel::LIVE {
        let prefix = (Name::from(vchannel.clone()), state_key(state));
        let mut after = None;
        loop {
            let page = CHANNEL_SEGMENTS.page(ctx.txn, &prefix, after.as_ref(), scaled(DROPPED_AT_ONCE))?;
            let Some((last, _)) = page.last().cloned() else { break };
            for ((_, (_, id)), _) in &page {
                if dropped == scaled(DROPPED_AT_ONCE) {
                    return Ok(SegmentReply::More);
                }
                let Some(segment) = SEGMENTS.get(ctx.txn, id)? else { return Err(SEGMENTS.missing(id).into()) };
                if segment.end_ts().is_some_and(|end_ts| end_ts <= row.until_ts) {
                    rows::drop_one(ctx, segment)?;
                    dropped += 1;
                }
            }
            after = Some(last);
        }
    }
    TRUNCATIONS.delete(ctx.txn, vchannel);
    // Compactions of the vchannel were held back until now.
    rows::emit_once(ctx, Event::SegmentsChanged { collection_id: collection_of(vchannel).unwrap_or_default() });
    Ok(SegmentReply::Done)
}

fn drop_by_id(ctx: &mut CommandContext<'_, '_>, id: i64) -> io::Result<()> {
    let row = SEGMENTS.get(ctx.txn, &id)?.ok_or_else(|| SEGMENTS.missing(&id))?;
    rows::drop_one(ctx, row)
}
