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
use super::limits::{FIRST_ID, MAX_IDS};
use super::reply::Reply;
use super::tables::ID_COUNTER;
use crate::error::Rejection;
use crate::pb::store;

/// The first apply version whose ids begin at the time.
const TIMED_SINCE: u32 = 9;
/// Lower ids are from older versions, whose counter began at [`FIRST_ID`], or the clock is almost at zero.
const LOWEST_TIMED: i64 = 1 << 50;
/// Ids per millisecond. More than are ever allocated, so the time stays ahead of the counter.
const IDS_PER_MS_BITS: u32 = 18;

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
            ID_COUNTER.put(ctx.txn, &(), &store::IdCounter { next: first });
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
    if ctx.apply_version >= TIMED_SINCE && first < LOWEST_TIMED {
        let timed = ctx.now_ms.checked_mul(1 << IDS_PER_MS_BITS).and_then(|id| i64::try_from(id).ok());
        first = timed.filter(|id| *id >= LOWEST_TIMED).unwrap_or(first);
    }
    let next = first
        .checked_add(i64::from(count))
        .ok_or_else(|| Refusal::from(Rejection::Internal { detail: "the id space is used up".to_owned() }))?;
    ID_COUNTER.put(ctx.txn, &(), &store::IdCounter { next });
    Ok(first)
}

/// Returns the id that is allocated next.
pub(super) fn next(read: &dyn Read) -> io::Result<i64> {
    Ok(ID_COUNTER.get(read, &())?.map_or(FIRST_ID, |row| row.next))
}
