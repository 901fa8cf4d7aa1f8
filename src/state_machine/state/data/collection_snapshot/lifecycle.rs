//! The lifecycle of a collection snapshot: pins, expiry of compaction protection, and drop. Clients and jobs
//! (`of_restore`) may pin a snapshot. A pinned snapshot outlives its collection until the last pin is removed.

use std::io;

use roost_machine::kv::Read;

use super::rows::{emit_changed, remove, save};
use super::{BATCH_SIZE, DEFINITIONS, FLUSHING, HOLDS, IN_PROGRESS, SNAPSHOT_SEGMENTS, SnapshotView, moment};
use crate::error::Rejection;
use crate::pb::store::{self, CollectionSnapshotState, CollectionState};
use crate::state::cluster::journal;
use crate::state::data::garbage;
use crate::state::engine::limits::test_scaled;
use crate::state::engine::tables::COLLECTIONS;
use crate::state::{ApplyError, CommandContext};

/// Maximum number of pins per snapshot. All pins are stored in the snapshot's row.
pub(super) const MAX_PINS: usize = 1024;

pub(super) fn find_ready(
    ctx: &CommandContext<'_, '_>,
    collection_id: i64,
    name: &str,
) -> Result<store::CollectionSnapshot, ApplyError> {
    let row = SnapshotView::new(ctx.txn).get_by_name(collection_id, name)?.filter(store::CollectionSnapshot::is_ready);
    Ok(row
        .ok_or_else(|| Rejection::SnapshotNotFound { snapshot: ctx.name_for_error(name), collection: collection_id })?)
}

pub(super) fn add_pin(
    ctx: &mut CommandContext<'_, '_>,
    mut row: store::CollectionSnapshot,
    pin: store::SnapshotPin,
) -> Result<(), ApplyError> {
    if row.pins.len() >= test_scaled(MAX_PINS) {
        return Err(Rejection::invalid(format!("a snapshot may have {MAX_PINS} pins and restores at most")).into());
    }
    row.pins.push(pin);
    Ok(save(ctx, &row)?)
}

pub(super) fn remove_pin(
    ctx: &mut CommandContext<'_, '_>,
    mut row: store::CollectionSnapshot,
    pin: i64,
) -> io::Result<()> {
    row.pins.retain(|other| other.id != pin);
    save_or_drop(ctx, row)
}

/// Clears expired pins and protection, then saves the snapshot, or drops it if it has no pin and no collection.
pub(super) fn save_or_drop(ctx: &mut CommandContext<'_, '_>, mut row: store::CollectionSnapshot) -> io::Result<()> {
    clear_expired(&mut row, ctx.now_ms);
    if row.pins.is_empty() && (row.is_hidden() || !has_collection(ctx.txn, row.collection_id)?) {
        return begin_drop(ctx, row, "with its last pin, after its collection");
    }
    save(ctx, &row)
}

fn has_collection(read: &dyn Read, id: i64) -> io::Result<bool> {
    Ok(COLLECTIONS.get(read, &id)?.is_some_and(|row| row.state() == CollectionState::Created))
}

pub(super) fn clear_expired(row: &mut store::CollectionSnapshot, now_ms: u64) {
    row.pins.retain(|pin| pin.expires_ms == 0 || pin.expires_ms > now_ms);
    if row.protected_until_ms <= now_ms {
        row.protected_until_ms = 0;
    }
}

/// Ends a snapshot whose flush has failed.
pub(super) fn give_up(
    ctx: &mut CommandContext<'_, '_>,
    row: store::CollectionSnapshot,
    reason: &str,
) -> io::Result<()> {
    match row.moment {
        Some(moment) => moment::fail(ctx, moment, reason),
        None => begin_drop(ctx, row, reason),
    }
}

/// Marks the snapshot as dropping, which frees its name. The leader then deletes its rows in batches.
pub(super) fn begin_drop(
    ctx: &mut CommandContext<'_, '_>,
    mut row: store::CollectionSnapshot,
    reason: &str,
) -> io::Result<()> {
    if row.state() == CollectionSnapshotState::Taking && row.moment.is_none() {
        IN_PROGRESS.delete(ctx.txn, &row.collection_id);
    }
    if row.is_flushing() {
        FLUSHING.delete(ctx.txn, &(row.collection_id, row.id));
    }
    row.set_state(CollectionSnapshotState::Dropping);
    row.protected_until_ms = 0;
    if let Some(bundle) = &mut row.bundle {
        bundle.spec.clear();
    }
    save(ctx, &row)?;
    if row.is_hidden() {
        return Ok(());
    }
    let event = journal::event(journal::COLLECTION_SNAPSHOT, "dropped", &row.name);
    event.collection(row.collection_id).detail(reason.to_owned()).write(ctx)
}

/// Releases the files of a batch of segments to garbage collection, and deletes the snapshot after the last batch.
pub(super) fn purge_batch(ctx: &mut CommandContext<'_, '_>, row: &store::CollectionSnapshot) -> io::Result<()> {
    let page = SNAPSHOT_SEGMENTS.page(ctx.txn, &row.id, None, test_scaled(BATCH_SIZE))?;
    for (key, segment) in &page {
        SNAPSHOT_SEGMENTS.delete(ctx.txn, key);
        if row.bundle.is_none() {
            for id in segment.held_ids() {
                HOLDS.delete(ctx.txn, &(id, row.id));
            }
            garbage::reset_discard_time(ctx, key.2, &segment.indexes)?;
        }
    }
    if page.len() < test_scaled(BATCH_SIZE) {
        DEFINITIONS.delete(ctx.txn, &row.id);
        remove(ctx.txn, row.id)?;
        emit_changed(ctx, row.collection_id);
    }
    Ok(())
}
