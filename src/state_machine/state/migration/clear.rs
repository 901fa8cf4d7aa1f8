//! Empties the cluster, before an import and after an aborted one. It deletes all that is not listed here, so a new
//! table needs no care unless it must stay.

use std::io;
use std::ops::{Bound, ControlFlow};

use prost::Message;
use roost_raft::kv::{KeyRange, Read, Space};

use super::records::{Kept, change_keys};
use crate::pb::migration::Import;
use crate::pb::store::KeyRow;
use crate::state::context::{CommandContext, Refusal};
use crate::state::garbage::{GARBAGE, OWNERSHIP, PAUSES, RUNS};
use crate::state::tables::{
    ACCESS_TOTALS, BALANCE, DATABASES, KEY_SPACE, LEASE_KEYS, LEASES, TASK_RULES, TOTALS, WORKER_BOOK, WORKER_CHANGES,
};
use crate::state::{access, clock};

/// Lower tags are of the cluster itself: its clock, counters, events, settings, backups and stored replies.
const FIRST_TAG: u8 = DATABASES.tag();
/// The other tables that stay. They hold operators' orders, or revisions that must not go back.
const KEPT: [u8; 12] = [
    ACCESS_TOTALS.tag(),
    KEY_SPACE.tag(),
    LEASES.tag(),
    LEASE_KEYS.tag(),
    WORKER_BOOK.tag(),
    WORKER_CHANGES.tag(),
    BALANCE.tag(),
    TASK_RULES.tag(),
    GARBAGE.tag(),
    RUNS.tag(),
    PAUSES.tag(),
    OWNERSHIP.tag(),
];

/// Deletes up to `limit` rows and as many keys. If none is left, writes the rows of a new cluster and returns true.
/// `cleared_until` holds the space and the key of the last one, so that no step passes over earlier deletions.
pub(super) fn step(ctx: &mut CommandContext<'_, '_>, import: &mut Import, limit: usize) -> Result<bool, Refusal> {
    let cursor = std::mem::take(&mut import.cleared_until);
    let (space, after) = cursor.split_first().map_or((Space::STATE, &[][..]), |(space, key)| (Space(*space), key));
    let rows = if space == Space::STATE { rows(ctx.txn, after, limit)? } else { Vec::new() };
    rows.iter().for_each(|key| ctx.txn.delete(Space::STATE, key.as_slice()));
    if let Some(last) = rows.get(limit - 1) {
        import.cleared_until = [&[Space::STATE.0], last.as_slice()].concat();
        return Ok(false);
    }
    let keys = keys(ctx.txn, import, if space == Space::KEYS { after } else { &[] }, limit)?;
    if let Some(last) = keys.get(limit - 1) {
        import.cleared_until = [&[Space::KEYS.0], last.as_slice()].concat();
    }
    change_keys(ctx, keys.into_iter().map(|key| (key, None)).collect())?;
    if !import.cleared_until.is_empty() {
        return Ok(false);
    }
    TOTALS.delete_if_there(ctx.txn, &())?;
    clock::genesis(ctx.txn, import.former.unwrap_or_default().founded_ms);
    access::begin_anew(ctx)?;
    Ok(true)
}

fn until(found: &[Vec<u8>], limit: usize) -> ControlFlow<()> {
    if found.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
}

/// Returns the keys of the next rows to delete.
fn rows(read: &dyn Read, after: &[u8], limit: usize) -> io::Result<Vec<Vec<u8>>> {
    let mut found = Vec::new();
    let from = if after.is_empty() { Bound::Included(&[FIRST_TAG][..]) } else { Bound::Excluded(after) };
    read.scan(Space::STATE, KeyRange { from, to: Bound::Unbounded }, false, &mut |key, _| {
        if key.first().is_some_and(|tag| !KEPT.contains(tag)) {
            found.push(key.to_vec());
        }
        Ok(until(&found, limit))
    })?;
    Ok(found)
}

/// Returns the next keys of the key space to delete.
fn keys(read: &dyn Read, import: &Import, after: &[u8], limit: usize) -> io::Result<Vec<Vec<u8>>> {
    let kept = Kept::of(import);
    let mut found = Vec::new();
    read.scan(Space::KEYS, KeyRange { from: Bound::Excluded(after), to: Bound::Unbounded }, false, &mut |key, row| {
        if key != kept.counter && !kept.is_setting(key, &KeyRow::decode(row)?) {
            found.push(key.to_vec());
        }
        Ok(until(&found, limit))
    })?;
    Ok(found)
}
