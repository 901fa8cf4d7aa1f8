//! Keeps what a change of a collection's definition overwrites. What is created needs no version, because it has the
//! timestamp of its creation.

use std::io;

use prost::Message;
use roost_machine::kv::Txn;

use super::{HISTORIES, HistoryView, VERSIONS};
use crate::pb::store::catalog_version::Part;
use crate::pb::store::{self, CatalogVersion};
use crate::state::CommandContext;
use crate::state::data::segment::saved_until_ts;
use crate::state::engine::limits::{ERASE_BATCH, test_scaled};
use crate::state::engine::tables::{COLLECTIONS, DATABASES};

/// Beyond these the oldest versions go, or a client's loop could fill the disks. A restore reads all in one entry.
const MAX_VERSIONS: u64 = 16_384;
const MAX_BYTES: u64 = 16 << 20;

/// Must be called before `new` replaces the collection's row.
pub(crate) fn on_collection_changing(ctx: &mut CommandContext<'_, '_>, new: &store::Collection) -> io::Result<()> {
    if !ctx.rules.keeps_history() {
        return Ok(());
    }
    let old = COLLECTIONS.require(ctx.txn, &new.id)?;
    let is_renamed = (old.database_id, &old.name) != (new.database_id, &new.name);
    let database = DATABASES.get_or_default(ctx.txn, &old.database_id)?.name;
    let version = CatalogVersion { database, ..replaced_now(ctx, Part::Collection(old)) };
    push(ctx, new.id, &version, is_renamed)
}

/// Must be called with an index before it is altered, replaced or dropped.
pub(crate) fn on_index_changing(ctx: &mut CommandContext<'_, '_>, old: &store::Index) -> io::Result<()> {
    push(ctx, old.collection_id, &replaced_now(ctx, Part::Index(old.clone())), false)
}

/// Streaming nodes discard what they have buffered for a dropped partition.
pub(crate) fn on_partition_dropped(
    ctx: &mut CommandContext<'_, '_>,
    collection: &store::Collection,
    partition: &store::Partition,
) -> io::Result<()> {
    if !ctx.rules.keeps_history() {
        return Ok(());
    }
    let has_segments = HistoryView::new(ctx.txn).has_segments(partition)?;
    let saved_until_ts = saved_until_ts(ctx.txn, collection)?.filter(|_| has_segments);
    let version = CatalogVersion { saved_until_ts, ..replaced_now(ctx, Part::Partition(partition.clone())) };
    push(ctx, collection.id, &version, false)
}

/// Keeps what the rows of the dropped collection have said, which the undrop deletes.
pub(crate) fn on_undropped(
    ctx: &mut CommandContext<'_, '_>,
    dropped: &store::DroppedCollection,
    definition: &store::Collection,
) -> io::Result<()> {
    let before = CatalogVersion {
        until_ms: dropped.dropped_ms,
        part: Some(Part::Collection(definition.clone())),
        database: dropped.database.clone(),
        saved_until_ts: None,
    };
    push(ctx, dropped.id, &before, dropped.name != dropped.new_name)?;
    let saved_until_ts = dropped.lost_after_ts(ctx.txn)?;
    push(
        ctx,
        dropped.id,
        &CatalogVersion { saved_until_ts, ..replaced_now(ctx, Part::DroppedMs(dropped.dropped_ms)) },
        false,
    )
}

fn replaced_now(ctx: &CommandContext<'_, '_>, part: Part) -> CatalogVersion {
    CatalogVersion { until_ms: ctx.now_ms, part: Some(part), ..CatalogVersion::default() }
}

fn push(ctx: &mut CommandContext<'_, '_>, id: i64, version: &CatalogVersion, is_renamed: bool) -> io::Result<()> {
    if !ctx.rules.keeps_history() {
        return Ok(());
    }
    let mut history = HISTORIES.get_or_default(ctx.txn, &id)?;
    VERSIONS.put(ctx.txn, &(id, history.next), version);
    history.next += 1;
    history.bytes += version.encoded_len() as u64;
    history.was_renamed |= is_renamed;
    // A large version may displace more small ones than one entry should delete. The next ones go on.
    for _ in 0..test_scaled(ERASE_BATCH) {
        if history.next - history.first <= test_scaled(MAX_VERSIONS) && history.bytes <= MAX_BYTES {
            break;
        }
        let oldest = VERSIONS.require(ctx.txn, &(id, history.first))?;
        remove_oldest(ctx.txn, id, &mut history, &oldest);
    }
    HISTORIES.put(ctx.txn, &id, &history);
    Ok(())
}

/// The caller writes `history`.
pub(super) fn remove_oldest(
    txn: &mut Txn<'_>,
    id: i64,
    history: &mut store::CollectionHistory,
    oldest: &CatalogVersion,
) {
    VERSIONS.delete(txn, &(id, history.first));
    history.first += 1;
    history.bytes = history.bytes.saturating_sub(oldest.encoded_len() as u64);
    history.earliest_ms = history.earliest_ms.max(oldest.until_ms);
    history.was_renamed &= history.first < history.next;
}

/// Deletes a batch of the history of a collection that can no longer be undropped. Returns true if more remains.
pub(crate) fn purge_batch(txn: &mut Txn<'_>, id: i64) -> io::Result<bool> {
    let Some(mut history) = HISTORIES.get(txn, &id)? else { return Ok(false) };
    for oldest in VERSIONS.rows(txn, &id, None, test_scaled(ERASE_BATCH))? {
        remove_oldest(txn, id, &mut history, &oldest);
    }
    let has_more = history.first < history.next;
    if has_more {
        HISTORIES.put(txn, &id, &history)
    } else {
        HISTORIES.delete(txn, &id)
    }
    Ok(has_more)
}
