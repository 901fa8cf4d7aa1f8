//! The life of a snapshot after it was taken: its pins, the end of its protection, and its drop. A pinned snapshot is
//! never dropped. It outlasts its collection, and then goes with its last pin.

use std::io;

use roost_raft::kv::Read;

use super::take::{self, MAX_SNAPSHOTS};
use super::{
    Answer, DEFINITIONS, HOLDS, MEMBERS, NAMES, PINS, SNAPSHOTS, STEP, SnapshotReply, SnapshotView, TAKING, changed,
    remove, restore, save,
};
use crate::error::Rejection;
use crate::pb::store::{self, CollectionSnapshotState, CollectionState};
use crate::state::context::{CommandContext, Refusal};
use crate::state::limits::scaled;
use crate::state::tables::COLLECTIONS;
use crate::state::{collection, garbage, id, journal};

/// Maximum number of pins of one snapshot, which are all in its row.
const MAX_PINS: usize = 1024;

/// Returns a snapshot that is ready.
pub(super) fn find(
    ctx: &CommandContext<'_, '_>,
    collection_id: i64,
    name: &str,
) -> Result<store::CollectionSnapshot, Refusal> {
    let found = SnapshotView::new(ctx.txn).named(collection_id, name)?.filter(store::CollectionSnapshot::is_ready);
    Ok(found.ok_or_else(|| Rejection::SnapshotNotFound { snapshot: ctx.quoted(name), collection: collection_id })?)
}

pub(super) fn drop_named(ctx: &mut CommandContext<'_, '_>, collection_id: i64, name: &str) -> Answer {
    let Some(mut row) = SnapshotView::new(ctx.txn).named(collection_id, name)? else { return Ok(SnapshotReply::Gone) };
    expire(&mut row, ctx.now_ms);
    if !row.pins.is_empty() {
        return Err(Rejection::SnapshotPinned { snapshot: row.name }.into());
    }
    begin_drop(ctx, row, "")?;
    Ok(SnapshotReply::Done)
}

pub(super) fn pin(ctx: &mut CommandContext<'_, '_>, collection_id: i64, name: &str, for_ms: u64) -> Answer {
    collection::find_by_id(ctx.txn, collection_id)?;
    let row = find(ctx, collection_id, name)?;
    let id = id::take(ctx, 1)?;
    let expires_ms = if for_ms == 0 { 0 } else { ctx.now_ms.saturating_add(for_ms) };
    add_pin(ctx, row, store::SnapshotPin { id, expires_ms, of_restore: false })?;
    journal::event(journal::COLLECTION_SNAPSHOT, "pinned", name)
        .of(collection_id)
        .detail(format!("pin {id}"))
        .write(ctx)?;
    Ok(SnapshotReply::Created { id })
}

pub(super) fn add_pin(
    ctx: &mut CommandContext<'_, '_>,
    mut row: store::CollectionSnapshot,
    pin: store::SnapshotPin,
) -> Result<(), Refusal> {
    if row.pins.len() >= scaled(MAX_PINS) {
        return Err(Rejection::invalid(format!("a snapshot may have {MAX_PINS} pins and restores at most")).into());
    }
    row.pins.push(pin);
    Ok(save(ctx, &row)?)
}

pub(super) fn unpin(ctx: &mut CommandContext<'_, '_>, pin: i64) -> Answer {
    let Some(store::Reference { id }) = PINS.get(ctx.txn, &pin)? else { return Ok(SnapshotReply::Gone) };
    let row = SNAPSHOTS.get(ctx.txn, &id)?.ok_or_else(|| SNAPSHOTS.missing(&id))?;
    let event = journal::event(journal::COLLECTION_SNAPSHOT, "unpinned", &row.name).of(row.collection_id);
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
    settle(ctx, row)
}

/// Must be called after a collection was dropped.
pub(in crate::state) fn collection_dropped(ctx: &mut CommandContext<'_, '_>, collection_id: i64) -> io::Result<()> {
    for (_, store::Reference { id }) in NAMES.page(ctx.txn, &collection_id, None, scaled(MAX_SNAPSHOTS))? {
        let row = SNAPSHOTS.get(ctx.txn, &id)?.ok_or_else(|| SNAPSHOTS.missing(&id))?;
        // The leader's steps end the pins that have expired.
        if row.pins.is_empty() {
            begin_drop(ctx, row, "with its collection")?;
        }
    }
    restore::target_dropped(ctx, collection_id)
}

pub(super) fn tend(ctx: &mut CommandContext<'_, '_>, row: store::CollectionSnapshot) -> io::Result<()> {
    match row.state() {
        CollectionSnapshotState::Taking => take::step(ctx, row),
        CollectionSnapshotState::Ready => settle(ctx, row),
        CollectionSnapshotState::Dropping | CollectionSnapshotState::Unspecified => forget(ctx, &row),
    }
}

/// Writes a snapshot without what has expired, or drops it if neither its collection nor a pin is left.
fn settle(ctx: &mut CommandContext<'_, '_>, mut row: store::CollectionSnapshot) -> io::Result<()> {
    expire(&mut row, ctx.now_ms);
    if row.pins.is_empty() && !has_collection(ctx.txn, row.collection_id)? {
        return begin_drop(ctx, row, "with its last pin, after its collection");
    }
    save(ctx, &row)
}

fn has_collection(read: &dyn Read, id: i64) -> io::Result<bool> {
    Ok(COLLECTIONS.get(read, &id)?.is_some_and(|row| row.state() == CollectionState::Created))
}

fn expire(row: &mut store::CollectionSnapshot, now_ms: u64) {
    row.pins.retain(|pin| pin.expires_ms == 0 || pin.expires_ms > now_ms);
    if row.protected_until_ms <= now_ms {
        row.protected_until_ms = 0;
    }
}

/// Frees the name. The leader's steps delete the rest.
fn begin_drop(ctx: &mut CommandContext<'_, '_>, mut row: store::CollectionSnapshot, why: &str) -> io::Result<()> {
    if row.state() == CollectionSnapshotState::Taking {
        TAKING.delete(ctx.txn, &row.collection_id);
    }
    row.set_state(CollectionSnapshotState::Dropping);
    row.protected_until_ms = 0;
    save(ctx, &row)?;
    let event = journal::event(journal::COLLECTION_SNAPSHOT, "dropped", &row.name);
    event.of(row.collection_id).detail(why.to_owned()).write(ctx)
}

/// Gives the files of some segments to garbage collection, and deletes the snapshot after the last one.
fn forget(ctx: &mut CommandContext<'_, '_>, row: &store::CollectionSnapshot) -> io::Result<()> {
    let page = MEMBERS.page(ctx.txn, &row.id, None, scaled(STEP))?;
    for (key, member) in &page {
        member.held_ids().for_each(|id| HOLDS.delete(ctx.txn, &(id, row.id)));
        MEMBERS.delete(ctx.txn, key);
        garbage::discarded_anew(ctx, key.2, &member.indexes)?;
    }
    if page.len() < scaled(STEP) {
        DEFINITIONS.delete(ctx.txn, &row.id);
        remove(ctx.txn, row.id)?;
        changed(ctx, row.collection_id);
    }
    Ok(())
}
