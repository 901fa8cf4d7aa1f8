//! The global id allocator: one counter that apply advances. Ids are never reused, and later entries get higher ids.
//!
//! The counter is seeded from the clock at the first allocation, as in Milvus. A new cluster therefore never reuses an
//! earlier cluster's ids, nor its file paths in the object store.

use std::fmt;
use std::io;

use roost_machine::injected_bug;
use roost_machine::kv::Read;
use serde::{Deserialize, Serialize};

use crate::error::Rejection;
use crate::pb::store;
use crate::state::data::garbage;
use crate::state::engine::limits::{FIRST_ID, MAX_IDS};
use crate::state::engine::reply::IdsAllocated;
use crate::state::engine::tables::ID_COUNTER;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Lower ids come from older versions, whose counter started at [`FIRST_ID`], or from a clock that is near zero.
pub(crate) const MIN_TIME_BASED: i64 = 1 << 50;
/// Log2 of the ids per millisecond. No cluster allocates that fast, so the clock stays ahead of the counter.
const IDS_PER_MS_BITS: u32 = 18;
/// The number of ids skipped after a restore from backup: more than a cluster allocates after its last backup.
pub const RESTORE_MARGIN: i64 = 1 << 40;

/// Allocates `count` consecutive ids for the caller: row ids, segments, tasks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AllocId {
    pub count: u32,
}

impl Apply for AllocId {
    const NAME: &str = "alloc_id";
    type Reply = IdsAllocated;

    fn flags(&self) -> Flags {
        Flags::empty()
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<IdsAllocated, ApplyError> {
        if self.count == 0 || self.count > MAX_IDS {
            let detail = format!("the count of ids must be in 1..={MAX_IDS}, got {}", self.count);
            return Err(Rejection::invalid(detail).into());
        }
        let first = alloc(ctx, self.count)?;
        if injected_bug::is_active("reuse-ids") {
            ID_COUNTER.put(ctx.txn, &(), &store::IdCounter { next: first, backup_ms: 0 });
        }
        Ok(IdsAllocated { first, count: self.count })
    }
}

impl fmt::Display for AllocId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "alloc ids count={}", self.count)
    }
}

/// Allocates `count` ids and returns the first.
pub(crate) fn alloc(ctx: &mut CommandContext<'_, '_>, count: u32) -> Result<i64, ApplyError> {
    let mut first = next(ctx.txn)?;
    if ctx.rules.ids_follow_clock() && !is_time_based(first) {
        first = from_time(ctx.now_ms).filter(|id| is_time_based(*id)).unwrap_or(first);
        if ctx.rules.records_first_id() && is_time_based(first) {
            garbage::set_first_id(ctx.txn, first)?;
        }
    } else if ctx.rules.records_first_id() && garbage::first_id(ctx.txn)? == first {
        // First allocation after a restore. Reseed from the clock, to avoid the ids of earlier restores of this backup.
        first = first
            .saturating_add(ids_since_backup(ctx)?)
            .max(from_time(ctx.now_ms).unwrap_or(0).saturating_add(RESTORE_MARGIN));
        garbage::set_first_id(ctx.txn, first)?;
    }
    let next = first
        .checked_add(i64::from(count))
        .ok_or_else(|| ApplyError::from(Rejection::Internal { detail: "the id space is used up".to_owned() }))?;
    ID_COUNTER.put(ctx.txn, &(), &store::IdCounter { next, backup_ms: 0 });
    Ok(first)
}

/// Converts the time since the restored backup into a number of ids to skip. This matters if the backup's counter was
/// ahead of the clock, as it is for an hour after an earlier restore.
fn ids_since_backup(ctx: &CommandContext<'_, '_>) -> io::Result<i64> {
    let backup_ms = ID_COUNTER.get_or_default(ctx.txn, &())?.backup_ms;
    let is_known = backup_ms > 0 && ctx.rules.ids_skip_time_since_backup();
    Ok(from_time(ctx.now_ms.saturating_sub(backup_ms)).filter(|_| is_known).unwrap_or(0))
}

/// Returns the first id of a counter that is seeded at this time.
pub(crate) fn from_time(ms: u64) -> Option<i64> {
    i64::try_from(ms.checked_mul(1 << IDS_PER_MS_BITS)?).ok()
}

pub(crate) fn is_time_based(id: i64) -> bool {
    id >= MIN_TIME_BASED
}

pub(crate) fn next(read: &dyn Read) -> io::Result<i64> {
    Ok(ID_COUNTER.get(read, &())?.map_or(FIRST_ID, |row| row.next))
}
