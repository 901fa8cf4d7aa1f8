//! Revives the segments of an undropped collection. Its new vchannels are numbered higher than all its previous ones,
//! so the name alone shows whether a delayed request from a node refers to a retired vchannel.

use std::io;

use super::{format, rows};
use crate::pb::common::{SegmentLevel, SegmentState};
use crate::pb::msg::MsgPosition;
use crate::pb::store;
use crate::state::CommandContext;
use crate::state::streaming::quarantine;

/// Returns the trailing number of a vchannel name. That number modulo the shard count is the shard.
pub(crate) fn shard_of(vchannel: &str) -> Option<u32> {
    vchannel.rsplit_once('v')?.1.parse().ok()
}

pub(crate) fn precedes(vchannel: &str, other: &str) -> bool {
    shard_of(vchannel).zip(shard_of(other)).is_some_and(|(number, other)| number < other)
}

impl store::Collection {
    /// Whether the vchannel was retired by an earlier drop of this collection.
    pub fn has_retired(&self, vchannel: &str) -> bool {
        self.vchannels.first().is_some_and(|first| precedes(vchannel, first))
    }
}

/// Makes a dropped segment flushed again, on a new vchannel.
pub(crate) fn revive(ctx: &mut CommandContext<'_, '_>, old: store::Segment, vchannel: &str) -> io::Result<()> {
    // Keep the timestamps, which decide which deletes apply. The message ids belong to another WAL.
    let relocate = |position: MsgPosition| MsgPosition {
        channel_name: vchannel.to_owned(),
        timestamp: position.timestamp,
        ..MsgPosition::default()
    };
    // A segment that was still growing stays invisible until it is sorted, like any newly flushed segment.
    let is_unsorted = old.created_by_streaming && !old.sorted && old.level() != SegmentLevel::L0;
    let may_have_grown = ctx.rules.closes_dropped_collections() || quarantine::expects_replay(ctx.txn)?;
    let row = store::Segment {
        invisible: old.invisible || (is_unsorted && may_have_grown),
        vchannel: vchannel.to_owned(),
        state: SegmentState::Flushed.into(),
        dropped_at_ms: 0,
        start_position: old.start_position.map(relocate),
        dml_position: old.dml_position.map(relocate),
        ..old
    };
    rows::write(ctx.txn, &row)?;
    format::track_v3(ctx, &row)?;
    Ok(())
}
