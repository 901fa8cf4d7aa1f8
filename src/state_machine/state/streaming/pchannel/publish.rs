//! Advances the version of the assignments that clients receive.

use std::io;

use super::read::streaming_meta;
use crate::pb::store;
use crate::state::engine::tables::STREAMING;
use crate::state::{CommandContext, Event};

/// The high half of the published assignment version. Milvus stores an etcd revision there, which is always lower, so a
/// process that has cached a version from Milvus accepts every version from Roost.
pub(crate) const GENERATION: i64 = 1 << 40;

/// Republishes the assignments after a change to other data that is sent along with them.
pub(crate) fn bump_revision(ctx: &mut CommandContext<'_, '_>) -> io::Result<()> {
    let mut meta = streaming_meta(ctx.txn)?;
    publish(ctx, &mut meta, false);
    Ok(())
}

/// Writes the streaming metadata with a new revision. `needs_balance` means that a pchannel may need reassignment.
pub(crate) fn publish(ctx: &mut CommandContext<'_, '_>, meta: &mut store::Streaming, needs_balance: bool) {
    meta.revision = meta.revision.saturating_add(1);
    STREAMING.put(ctx.txn, &(), meta);
    ctx.events.push(Event::AssignmentsChanged { revision: meta.revision, needs_balance });
}
