//! Empties the cluster before a migration from Milvus (an `Import`), and after an abort. Every table not listed here is
//! cleared, so a new table needs an entry only if it must be preserved. A table's tag is the first byte of its keys.

use std::io;
use std::ops::{Bound, ControlFlow};

use prost::Message;
use roost_machine::kv::{KeyRange, Read, Space};

use super::keys::{PreservedKeys, write_keys};
use crate::pb::migration::Import;
use crate::pb::store::KeyRow;
use crate::state::data::garbage::{GARBAGE, OWNERSHIP, PAUSES, RUNS};
use crate::state::engine::clock;
use crate::state::engine::tables::{
    ACCESS_TOTALS, BALANCE, CHANNEL_SEGMENTS, COLLECTION_SEGMENTS, DATABASES, FIRST_USES, FLUSHED_TOTALS, INDEX_TOTALS,
    KEY_SPACE, LEASE_KEYS, LEASES, SEGMENT_FILES, SEGMENT_INDEXES, SEGMENT_TOTALS, SEGMENTS, TASK_RULES, TOTALS,
    V3_SEGMENTS, WORKER_CHANGES, WORKER_META,
};
use crate::state::{ApplyError, CommandContext, access};

/// Tables with lower tags are preserved: the cluster's clock, counters, events, settings, backups and stored replies.
const FIRST_TAG: u8 = DATABASES.tag();
/// The other tables to preserve. They hold operator settings, or revisions that must never decrease.
const PRESERVED_TAGS: [u8; 12] = [
    ACCESS_TOTALS.tag(),
    KEY_SPACE.tag(),
    LEASES.tag(),
    LEASE_KEYS.tag(),
    WORKER_META.tag(),
    WORKER_CHANGES.tag(),
    BALANCE.tag(),
    TASK_RULES.tag(),
    GARBAGE.tag(),
    RUNS.tag(),
    PAUSES.tag(),
    OWNERSHIP.tag(),
];

/// The tables that a live move fills before its cut.
const COPIED_TAGS: [u8; 10] = [
    SEGMENTS.tag(),
    SEGMENT_FILES.tag(),
    COLLECTION_SEGMENTS.tag(),
    CHANNEL_SEGMENTS.tag(),
    SEGMENT_TOTALS.tag(),
    SEGMENT_INDEXES.tag(),
    INDEX_TOTALS.tag(),
    FLUSHED_TOTALS.tag(),
    V3_SEGMENTS.tag(),
    FIRST_USES.tag(),
];

/// Deletes up to `limit` rows and `limit` etcd keys. Once none are left, writes the initial rows and returns true.
/// `cleared_until` is the cursor (space byte, last key), so that a step does not rescan earlier deletions.
pub(super) fn step(ctx: &mut CommandContext<'_, '_>, import: &mut Import, limit: usize) -> Result<bool, ApplyError> {
    let cursor = std::mem::take(&mut import.cleared_until);
    let (space, after) = cursor.split_first().map_or((Space::STATE, &[][..]), |(space, key)| (Space(*space), key));
    let rows = if space == Space::STATE { next_rows(ctx.txn, after, limit)? } else { Vec::new() };
    for key in &rows {
        ctx.txn.delete(Space::STATE, key.as_slice());
    }
    if let Some(last) = rows.get(limit - 1) {
        import.cleared_until = [&[Space::STATE.0], last.as_slice()].concat();
        return Ok(false);
    }
    let keys = next_keys(ctx.txn, import, if space == Space::KEYS { after } else { &[] }, limit)?;
    if let Some(last) = keys.get(limit - 1) {
        import.cleared_until = [&[Space::KEYS.0], last.as_slice()].concat();
    }
    write_keys(ctx, keys.into_iter().map(|key| (key, None)).collect())?;
    if !import.cleared_until.is_empty() {
        return Ok(false);
    }
    write_initial_rows(ctx, import)?;
    Ok(true)
}

/// Deletes what the cut of a live move has written, except its segments, whose tables it does not even read.
pub(super) fn keep_segments(ctx: &mut CommandContext<'_, '_>, import: &Import) -> Result<(), ApplyError> {
    let mut rows = Vec::new();
    for tag in (FIRST_TAG..=u8::MAX).filter(|tag| !PRESERVED_TAGS.contains(tag) && !COPIED_TAGS.contains(tag)) {
        ctx.txn.scan_prefix(Space::STATE, &[tag], &mut |key, _| {
            rows.push(key.to_vec());
            Ok(ControlFlow::Continue(()))
        })?;
    }
    for key in rows {
        ctx.txn.delete(Space::STATE, key);
    }
    write_initial_rows(ctx, import)
}

fn write_initial_rows(ctx: &mut CommandContext<'_, '_>, import: &Import) -> Result<(), ApplyError> {
    TOTALS.delete_if_exists(ctx.txn, &())?;
    clock::write_initial_rows(ctx.txn, import.former.unwrap_or_default().founded_ms);
    access::reseed(ctx)?;
    Ok(())
}

fn stop_at_limit(keys: &[Vec<u8>], limit: usize) -> ControlFlow<()> {
    if keys.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
}

/// Returns the keys of the next rows to delete.
fn next_rows(read: &dyn Read, after: &[u8], limit: usize) -> io::Result<Vec<Vec<u8>>> {
    let mut keys = Vec::new();
    let from = if after.is_empty() { Bound::Included(&[FIRST_TAG][..]) } else { Bound::Excluded(after) };
    read.scan(Space::STATE, KeyRange { from, to: Bound::Unbounded }, false, &mut |key, _| {
        if key.first().is_some_and(|tag| !PRESERVED_TAGS.contains(tag)) {
            keys.push(key.to_vec());
        }
        Ok(stop_at_limit(&keys, limit))
    })?;
    Ok(keys)
}

/// Returns the next etcd keys to delete.
fn next_keys(read: &dyn Read, import: &Import, after: &[u8], limit: usize) -> io::Result<Vec<Vec<u8>>> {
    let preserved = PreservedKeys::new(import);
    let mut keys = Vec::new();
    read.scan(Space::KEYS, KeyRange { from: Bound::Excluded(after), to: Bound::Unbounded }, false, &mut |key, row| {
        if key != preserved.counter && !preserved.is_setting(key, &KeyRow::decode(row)?) {
            keys.push(key.to_vec());
        }
        Ok(stop_at_limit(&keys, limit))
    })?;
    Ok(keys)
}
