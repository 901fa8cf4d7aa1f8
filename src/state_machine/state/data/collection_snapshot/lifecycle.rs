//! The lifecycle of a collection snapshot: pins, expiry of compaction protection, and drop. Clients and jobs
//! (`of_restore`) may pin a snapshot. A pinned snapshot outlives its collection until the last pin is removed.

use std::io;

use roost_machine::kv::Read;

use super::create::{self, MAX_SNAPSHOTS};
use super::{
    BATCH_SIZE, DEFINITIONS, FLUSHING, HOLDS, IN_PROGRESS, NAMES, PINS, SNAPSHOT_SEGMENTS, SNAPSHOTS, SnapshotReply,
    SnapshotResult, SnapshotView, cut, emit_changed, remove, restore, save,
};
use crate::error::Rejection;
use crate::pb::store::{self, CollectionSnapshotState, CollectionState};
use crate::state::catalog::collection;
use crate::state::cluster::{id, journal};
use crate::state::data::garbage;
use crate::state::engine::context::{ApplyError, CommandContext};
use crate::state::engine::limits::test_scaled;
use crate::state::engine::tables::COLLECTIONS;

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

pub(super) fn drop_by_name(ctx: &mut CommandContext<'_, '_>, collection_id: i64, name: &str) -> SnapshotResult {
    let Some(mut row) = SnapshotView::new(ctx.txn).get_by_name(collection_id, name)? else {
        return Ok(SnapshotReply::Gone);
    };
    clear_expired(&mut row, ctx.now_ms);
    if !row.pins.is_empty() {
        return Err(Rejection::SnapshotPinned { snapshot: row.name }.into());
    }
    begin_drop(ctx, row, "")?;
    Ok(SnapshotReply::Done)
}

pub(super) fn pin(ctx: &mut CommandContext<'_, '_>, collection_id: i64, name: &str, ttl_ms: u64) -> SnapshotResult {
    collection::find_by_id(ctx.txn, collection_id)?;
    let row = find_ready(ctx, collection_id, name)?;
    let id = id::alloc(ctx, 1)?;
    let expires_ms = if ttl_ms == 0 { 0 } else { ctx.now_ms.saturating_add(ttl_ms) };
    add_pin(ctx, row, store::SnapshotPin { id, expires_ms, of_restore: false })?;
    journal::event(journal::COLLECTION_SNAPSHOT, "pinned", name)
        .collection(collection_id)
        .detail(format!("pin {id}"))
        .write(ctx)?;
    Ok(SnapshotReply::Created { id })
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

pub(super) fn unpin(ctx: &mut CommandContext<'_, '_>, pin: i64) -> SnapshotResult {
    let Some(store::Reference { id }) = PINS.get(ctx.txn, &pin)? else { return Ok(SnapshotReply::Gone) };
    let row = SNAPSHOTS.get(ctx.txn, &id)?.ok_or_else(|| SNAPSHOTS.missing(&id))?;
    let event = journal::event(journal::COLLECTION_SNAPSHOT, "unpinned", &row.name).collection(row.collection_id);
    event.detail(format!("pin {pin}")).write(ctx)?;
    remove_pin(ctx, row, pin)?;
    Ok(SnapshotReply::Done)
}

pub(super) fn remove_pin(
    ctx: &mut CommandContext<'_, '_>,
    mut row: store::CollectionSnapshot,
    pin: i64,
) -> io::Result<()> {
    row.pins.retain(|other| other.id != pin);
    save_or_drop(ctx, row)
}

/// Drops a dropped collection's unpinned snapshots, and fails any restore into that collection.
pub(crate) fn on_collection_dropped(ctx: &mut CommandContext<'_, '_>, collection_id: i64) -> io::Result<()> {
    for (_, store::Reference { id }) in NAMES.page(ctx.txn, &collection_id, None, test_scaled(MAX_SNAPSHOTS))? {
        let row = SNAPSHOTS.get(ctx.txn, &id)?.ok_or_else(|| SNAPSHOTS.missing(&id))?;
        // The leader removes expired pins later, with `SnapshotCommand::Advance`.
        if row.pins.is_empty() {
            begin_drop(ctx, row, "with its collection")?;
        }
    }
    restore::on_target_dropped(ctx, collection_id)
}

pub(super) fn advance(ctx: &mut CommandContext<'_, '_>, row: store::CollectionSnapshot) -> io::Result<()> {
    match row.state() {
        CollectionSnapshotState::Flushing => cut::expire(ctx, row),
        CollectionSnapshotState::Taking => create::copy_batch(ctx, row),
        CollectionSnapshotState::Reading | CollectionSnapshotState::Ready => save_or_drop(ctx, row),
        CollectionSnapshotState::Dropping | CollectionSnapshotState::Unspecified => purge_batch(ctx, &row),
    }
}

/// Clears expired pins and protection, then saves the snapshot, or drops it if it has no pin and no collection.
fn save_or_drop(ctx: &mut CommandContext<'_, '_>, mut row: store::CollectionSnapshot) -> io::Result<()> {
    clear_expired(&mut row, ctx.now_ms);
    if row.pins.is_empty() && (row.bundle.is_some() || !has_collection(ctx.txn, row.collection_id)?) {
        return begin_drop(ctx, row, "with its last pin, after its collection");
    }
    save(ctx, &row)
}

fn has_collection(read: &dyn Read, id: i64) -> io::Result<bool> {
    Ok(COLLECTIONS.get(read, &id)?.is_some_and(|row| row.state() == CollectionState::Created))
}

fn clear_expired(row: &mut store::CollectionSnapshot, now_ms: u64) {
    row.pins.retain(|pin| pin.expires_ms == 0 || pin.expires_ms > now_ms);
    if row.protected_until_ms <= now_ms {
        row.protected_until_ms = 0;
    }
}

/// Marks the snapshot as dropping, which frees its name. The leader then deletes its rows in batches.
pub(super) fn begin_drop(
    ctx: &mut CommandContext<'_, '_>,
    mut row: store::CollectionSnapshot,
    reason: &str,
) -> io::Result<()> {
    if row.state() == CollectionSnapshotState::Taking {
        IN_PROGRESS.delete(ctx.txn, &row.collection_id);
    }
    if row.is_flushing() {
        FLUSHING.delete(ctx.txn, &(row.collection_id, row.id));
    }
    row.set_state(CollectionSnapshotState::Dropping);
    row.protected_until_ms = 0;
    if let Some(bundle) = &mut row.bundle {
        bundle.spec.clear();
        return save(ctx, &row);
    }
    save(ctx, &row)?;
    let event = journal::event(journal::COLLECTION_SNAPSHOT, "dropped", &row.name);
    event.collection(row.collection_id).detail(reason.to_owned()).write(ctx)
}

/// Releases the files of a batch of segments to garbage collection, and deletes the snapshot after the last batch.
fn purge_batch(ctx: &mut CommandContext<'_, '_>, row: &store::CollectionSnapshot) -> io::Result<()> {
    let page = SNAPSHOT_SEGMENTS.page(ctx.txn, &row.id, None, test_scaled(BATCH_SIZE))?;
    for (key, segment) in &page {
        SNAPSHOT_SEGMENTS.delete(ctx.txn, key);
        if row.bundle.is_none() {
            segment.held_ids().for_each(|id| HOLDS.delete(ctx.txn, &(id, row.id)));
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
