//! Ids of everything, from one counter that apply advances. An id is never reused, and later entries get higher ids.
//!
//! The counter begins at the time of the first id, as in Milvus. A new cluster therefore never reuses the ids of an
//! earlier one, nor the names of its files in the object store.

use std::fmt;
use std::io;

use roost_raft::kv::Read;
use roost_raft::mutation;
use serde::{Deserialize, Serialize};

use super::context::{CommandContext, Outcome, Refusal};
use super::garbage;
use super::limits::{FIRST_ID, MAX_IDS};
use super::reply::Reply;
use super::tables::ID_COUNTER;
use crate::error::Rejection;
use crate::pb::store;

/// The first apply version whose ids begin at the time.
const TIMED_SINCE: u32 = 9;
/// The first apply version that records the first of these ids, which tells own files from those of other clusters.
pub(super) const FIRST_KEPT_SINCE: u32 = 10;
/// The first apply version that reads the time of a restored backup.
pub const BACKUP_TIME_SINCE: u32 = 11;
/// Lower ids are from older versions, whose counter began at [`FIRST_ID`], or the clock is almost at zero.
pub(super) const LOWEST_TIMED: i64 = 1 << 50;
/// Ids per millisecond. More than are ever allocated, so the time stays ahead of the counter.
const IDS_PER_MS_BITS: u32 = 18;
/// The ids that a restore skips: more than any cluster assigns between its last backup and its loss.
pub const RESTORE_MARGIN: i64 = 1 << 40;

/// Allocates `count` consecutive ids for the caller: row ids, segments, tasks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AllocId {
    pub count: u32,
}

impl AllocId {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Outcome {
        if self.count == 0 || self.count > MAX_IDS {
            let detail = format!("the count of ids must be in 1..={MAX_IDS}, got {}", self.count);
            return Err(Rejection::invalid(detail).into());
        }
        let first = take(ctx, self.count)?;
        if mutation::active("reuse-ids") {
            ID_COUNTER.put(ctx.txn, &(), &store::IdCounter { next: first, backup_ms: 0 });
        }
        Ok(Reply::IdsAllocated { first, count: self.count })
    }
}

impl fmt::Display for AllocId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "alloc ids count={}", self.count)
    }
}

/// Allocates `count` ids and returns the first.
pub(super) fn take(ctx: &mut CommandContext<'_, '_>, count: u32) -> Result<i64, Refusal> {
    let mut first = next(ctx.txn)?;
    if ctx.apply_version >= TIMED_SINCE && !is_timed(first) {
        first = of_time(ctx.now_ms).filter(|id| is_timed(*id)).unwrap_or(first);
        if ctx.apply_version >= FIRST_KEPT_SINCE && is_timed(first) {
            garbage::begin_at(ctx.txn, first)?;
        }
    } else if ctx.apply_version >= FIRST_KEPT_SINCE && garbage::first_id(ctx.txn)? == first {
        // This is the first id after a restore. An earlier restore of the same backup began at an earlier time.
        first = first
            .saturating_add(since_backup(ctx)?)
            .max(of_time(ctx.now_ms).unwrap_or(0).saturating_add(RESTORE_MARGIN));
        garbage::begin_at(ctx.txn, first)?;
    }
    let next = first
        .checked_add(i64::from(count))
        .ok_or_else(|| Refusal::from(Rejection::Internal { detail: "the id space is used up".to_owned() }))?;
    ID_COUNTER.put(ctx.txn, &(), &store::IdCounter { next, backup_ms: 0 });
    Ok(first)
}

/// Returns the ids of the time since the restored backup. They count if its counter was ahead of the time, as it is
/// for an hour after an earlier restore.
fn since_backup(ctx: &CommandContext<'_, '_>) -> io::Result<i64> {
    let backup_ms = ID_COUNTER.get_or_default(ctx.txn, &())?.backup_ms;
    let is_known = backup_ms > 0 && ctx.apply_version >= BACKUP_TIME_SINCE;
    Ok(of_time(ctx.now_ms.saturating_sub(backup_ms)).filter(|_| is_known).unwrap_or(0))
}

/// Returns the id at which a counter begins at this time.
pub(super) fn of_time(ms: u64) -> Option<i64> {
    i64::try_from(ms.checked_mul(1 << IDS_PER_MS_BITS)?).ok()
}

/// Whether the id is from a counter that began at the time.
pub(super) fn is_timed(id: i64) -> bool {
    id >= LOWEST_TIMED
}

/// Returns the id that is allocated next.
pub(super) fn next(read: &dyn Read) -> io::Result<i64> {
    Ok(ID_COUNTER.get(read, &())?.map_or(FIRST_ID, |row| row.next))
}
