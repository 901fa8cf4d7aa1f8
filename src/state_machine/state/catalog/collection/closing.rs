//! Closes the vchannels of a dropped collection without losing a write, so that an undrop has them all.
//!
//! 1. The drop hides the collection, and queues its message for the WALs, which is held back.
//! 2. The leader flushes the collection, and then releases the message with [`super::CloseCollection`].
//! 3. A proxy may have written more since the flush. A node saves that when it reads the drop, and only then
//!    acknowledges it. A node that finds the drop while it opens the WAL saves nothing, so the terms are compared.
//! 4. The last acknowledgement begins to erase the collection. Until then its vchannels are live for the nodes.

use std::collections::BTreeSet;
use std::io;

use roost_machine::kv::Read;

use super::{erase, undrop};
use crate::pb::store::{self, CollectionState};
use crate::state::catalog::channel;
use crate::state::engine::table::Table;
use crate::state::engine::tables::{BROADCASTS, COLLECTIONS};
use crate::state::streaming::broadcast::message::to_pchannel;
use crate::state::streaming::pchannel;
use crate::state::{ApplyError, CommandContext};

/// Keyed by collection.
pub(crate) const CLOSING: Table<i64, store::ClosingCollection> = Table::new(0x3d, "closing collection");

pub(super) fn term(read: &dyn Read, pchannel: &str) -> io::Result<Option<i64>> {
    Ok(pchannel::find(read, pchannel)?.map(|row| row.term))
}

/// Handles the first acknowledgements of a drop by these vchannels.
pub(crate) fn on_acked<'v>(
    ctx: &mut CommandContext<'_, '_>,
    task: &store::BroadcastTask,
    vchannels: impl Iterator<Item = &'v str>,
) -> Result<(), ApplyError> {
    let id = task.subject_id;
    let Some(mut row) = CLOSING.get(ctx.txn, &id)?.filter(|row| row.broadcast_id == task.id) else { return Ok(()) };
    for pchannel in vchannels.map(to_pchannel) {
        // After a restore, a WAL may have a drop that the state still holds back. Then no term is recorded.
        let flushed_term = row.terms.get(pchannel).copied();
        row.was_interrupted |= flushed_term.is_none() || flushed_term != term(ctx.txn, pchannel)?;
    }
    if task.unacked() > 0 {
        CLOSING.put(ctx.txn, &id, &row);
        return Ok(());
    }
    let collection = COLLECTIONS.require(ctx.txn, &id)?;
    Ok(end(ctx, collection, !row.was_interrupted)?)
}

pub(super) fn end(
    ctx: &mut CommandContext<'_, '_>,
    collection: store::Collection,
    is_complete: bool,
) -> io::Result<()> {
    CLOSING.delete(ctx.txn, &collection.id);
    undrop::record_last_writes(ctx.txn, &collection, is_complete)?;
    // The drop has released them, and the last batch releases them again.
    channel::acquire(ctx.txn, &collection.pchannels)?;
    erase::erase_next(ctx, collection).map(|_| ())
}

/// Returns the broadcast of the collection's drop while it waits for the flush.
pub fn held_drop(read: &dyn Read, collection_id: i64) -> io::Result<Option<store::BroadcastTask>> {
    let Some(row) = CLOSING.get(read, &collection_id)? else { return Ok(None) };
    Ok(BROADCASTS.get(read, &row.broadcast_id)?.filter(|task| task.awaits_flush))
}

pub fn is_closing(read: &dyn Read, collection_id: i64) -> io::Result<bool> {
    Ok(CLOSING.get(read, &collection_id)?.is_some())
}

/// Whether streaming nodes still save the collection's writes.
pub fn is_open(read: &dyn Read, row: &store::Collection) -> io::Result<bool> {
    Ok(row.state() == CollectionState::Created || is_closing(read, row.id)?)
}

pub fn collection_ids(read: &dyn Read) -> io::Result<Vec<i64>> {
    Ok(CLOSING.page(read, &(), None, usize::MAX)?.into_iter().map(|(id, _)| id).collect())
}

/// Returns the pchannels whose move would interrupt a drop.
pub fn busy_pchannels(read: &dyn Read) -> io::Result<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    CLOSING.for_each(read, &(), |_, row| names.extend(row.terms.into_keys()))?;
    Ok(names)
}
