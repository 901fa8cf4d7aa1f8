//! Segments and vchannels of a collection that is back after a drop. Its new vchannels have higher numbers than all
//! that it had before, so a name tells whether a late call of a node is about a retired one.

use std::io;

use super::{format, rows};
use crate::pb::common::{SegmentLevel, SegmentState};
use crate::pb::msg::MsgPosition;
use crate::pb::store;
use crate::state::context::CommandContext;
use crate::state::quarantine;

/// Returns the last number in the name of a vchannel. Divided by the number of shards, it leaves the shard.
pub(in crate::state) fn shard_of(vchannel: &str) -> Option<u32> {
    vchannel.rsplit_once('v')?.1.parse().ok()
}

/// Whether the first vchannel has a lower number than the second one.
pub(in crate::state) fn precedes(vchannel: &str, other: &str) -> bool {
    shard_of(vchannel).zip(shard_of(other)).is_some_and(|(number, other)| number < other)
}

impl store::Collection {
    /// Whether the vchannel ended with an earlier drop of this collection.
    pub fn has_retired(&self, vchannel: &str) -> bool {
        self.vchannels.first().is_some_and(|first| precedes(vchannel, first))
    }
}

/// Makes a dropped segment flushed again, on a new vchannel.
pub(in crate::state) fn revive(
    ctx: &mut CommandContext<'_, '_>,
    old: store::Segment,
    vchannel: &str,
) -> io::Result<()> {
    // The times decide which deletes concern the segment. The ids are those of another log.
    let moved = |position: MsgPosition| MsgPosition {
        channel_name: vchannel.to_owned(),
        timestamp: position.timestamp,
        ..MsgPosition::default()
    };
    // One that was still growing waits for its sort, like every flushed one.
    let is_unsorted = old.created_by_streaming && !old.sorted && old.level() != SegmentLevel::L0;
    let row = store::Segment {
        invisible: old.invisible || (is_unsorted && quarantine::allows_for_replay(ctx.txn)?),
        vchannel: vchannel.to_owned(),
        state: SegmentState::Flushed.into(),
        dropped_at_ms: 0,
        start_position: old.start_position.map(moved),
        dml_position: old.dml_position.map(moved),
        ..old
    };
    rows::write(ctx.txn, &row)?;
    format::reported(ctx, &row)?;
    Ok(())
}
