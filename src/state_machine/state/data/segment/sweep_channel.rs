//! Drops the segments of a truncated vchannel, a bounded batch for each command. A table row records the remaining
//! work, which the leader resumes with further commands.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::channel::{LIVE_STATES, collection_of};
use super::{BatchOutcome, DROP_BATCH_SIZE, rows, state_key};
use crate::pb::store;
use crate::state::catalog::name;
use crate::state::data::collection_snapshot;
use crate::state::engine::limits::test_scaled;
use crate::state::engine::table::KeyName;
use crate::state::engine::tables::{CHANNEL_SEGMENTS, CHECKPOINTS, SEGMENTS, TRUNCATIONS};
use crate::state::{Apply, ApplyError, CommandContext, Event, Flags};

/// Drops the next batch of a truncated vchannel's segments.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SweepChannel {
    pub vchannel: String,
}

impl Apply for SweepChannel {
    const NAME: &'static str = "sweep_vchannel";
    type Reply = BatchOutcome;

    fn flags(&self) -> Flags {
        Flags::IDEMPOTENT | Flags::FREES_SPACE | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<BatchOutcome, ApplyError> {
        sweep_channel(ctx, &self.vchannel)
    }
}

impl fmt::Display for SweepChannel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "sweep vchannel {}", name::escape(&self.vchannel))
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
fn sweep_channel(ctx: &mut CommandContext<'_, '_>, vchannel: &String) -> Result<BatchOutcome, ApplyError> {
    let Some(row) = TRUNCATIONS.get(ctx.txn, vchannel)? else { return Ok(BatchOutcome::Done) };
    let checkpoint = CHECKPOINTS.get_or_default(ctx.txn, vchannel)?.position.unwrap_or_default();
    if checkpoint.timestamp < row.until_ts {
        return Ok(BatchOutcome::Done);
    }
    let mut dropped = 0;
    for state in LIVE_STATES {
        let prefix = (KeyName::from(vchannel.clone()), state_key(state));
        let mut after = None;
        loop {
            let page = CHANNEL_SEGMENTS.page(ctx.txn, &prefix, after.as_ref(), test_scaled(DROP_BATCH_SIZE))?;
            let Some((last, _)) = page.last().cloned() else { break };
            for ((_, (_, id)), _) in &page {
                if dropped == test_scaled(DROP_BATCH_SIZE) {
                    return Ok(BatchOutcome::More);
                }
                let segment = SEGMENTS.require(ctx.txn, id)?;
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
    Ok(BatchOutcome::Done)
}
