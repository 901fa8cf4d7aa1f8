//! Garbage collection pauses, which protect files while they are being copied. As in Milvus, the caller names its pause
//! with a ticket. A collection with several pauses stays paused until the last of them expires.

use std::fmt;
use std::io;

use roost_machine::kv::Read;
use serde::{Deserialize, Serialize};

use super::{Done, PAUSES};
use crate::error::Rejection;
use crate::pb::store;
use crate::state::catalog::name;
use crate::state::data::collection_snapshot::SnapshotView;
use crate::state::engine::limits::{MAX_NAME_BYTES, test_scaled};
use crate::state::{Apply, ApplyError, CommandContext, Event, Flags};

/// Maximum number of pauses, as in Milvus.
const MAX_PAUSES: usize = 64;

/// Pauses file deletion for a collection. `ticket` names the pause, as in Milvus; each ticket is independent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PauseGc {
    /// 0 means all collections.
    pub collection_id: i64,
    pub ticket: String,
    pub for_ms: u64,
}

impl Apply for PauseGc {
    const NAME: &'static str = "pause_garbage_collection";
    type Reply = Done;

    fn flags(&self) -> Flags {
        Flags::FREES_SPACE
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Done, ApplyError> {
        if self.ticket.len() > MAX_NAME_BYTES {
            let detail = format!("a ticket has at most {MAX_NAME_BYTES} bytes, got {}", self.ticket.len());
            return Err(Rejection::invalid(detail).into());
        }
        let key = (self.collection_id, self.ticket.clone());
        let mut others = 0;
        let mut until_ms = ctx.now_ms.saturating_add(self.for_ms);
        for (other, row) in PAUSES.page(ctx.txn, &(), None, usize::MAX)? {
            if other == key {
                until_ms = until_ms.max(row.until_ms);
            } else if row.until_ms <= ctx.now_ms {
                PAUSES.delete(ctx.txn, &other);
            } else {
                others += 1;
            }
        }
        if others >= test_scaled(MAX_PAUSES) {
            let detail = format!("garbage collection has {MAX_PAUSES} pauses, more are not possible");
            return Err(Rejection::QuotaExceeded { detail }.into());
        }
        PAUSES.put(ctx.txn, &key, &store::GarbagePause { until_ms });
        ctx.events.push(Event::GarbageChanged);
        Ok(Done)
    }
}

impl fmt::Display for PauseGc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let PauseGc { collection_id, ticket, for_ms } = self;
        write!(f, "pause garbage collection collection={collection_id} ticket={} ms={for_ms}", name::escape(ticket))
    }
}

/// Ends a pause. Ending a missing pause succeeds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResumeGc {
    /// 0 means all collections.
    pub collection_id: i64,
    pub ticket: String,
}

impl Apply for ResumeGc {
    const NAME: &'static str = "resume_garbage_collection";
    type Reply = Done;

    fn flags(&self) -> Flags {
        Flags::FREES_SPACE
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Done, ApplyError> {
        PAUSES.delete_if_exists(ctx.txn, &(self.collection_id, self.ticket.clone()))?;
        ctx.events.push(Event::GarbageChanged);
        Ok(Done)
    }
}

impl fmt::Display for ResumeGc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "resume garbage collection collection={} ticket={}", self.collection_id, name::escape(&self.ticket))
    }
}

/// Shifts the expiry of active pauses when the clock is rewound, so that they keep their remaining duration.
pub(super) fn rewind(ctx: &mut CommandContext<'_, '_>, to_ms: u64) -> io::Result<()> {
    for ActivePause { collection_id, ticket, until_ms } in list_active(ctx.txn, ctx.now_ms)? {
        let until_ms = to_ms.saturating_add(until_ms.saturating_sub(ctx.now_ms));
        PAUSES.put(ctx.txn, &(collection_id, ticket), &store::GarbagePause { until_ms });
    }
    Ok(())
}

/// A pause that has not expired.
#[derive(Debug, PartialEq, Eq)]
pub struct ActivePause {
    /// 0 means all collections.
    pub collection_id: i64,
    pub ticket: String,
    /// The expiry, in Unix milliseconds.
    pub until_ms: u64,
}

pub(super) fn list_active(read: &dyn Read, now_ms: u64) -> io::Result<Vec<ActivePause>> {
    let page = PAUSES.page(read, &(), None, usize::MAX)?.into_iter();
    let all = page.map(|((collection_id, ticket), row)| ActivePause { collection_id, ticket, until_ms: row.until_ms });
    Ok(all.filter(|pause| pause.until_ms > now_ms).collect())
}

/// Whether deletions are paused for the collection. Id 0 means an unknown collection, to which every pause applies.
pub(super) fn is_paused(read: &dyn Read, collection_id: i64, now_ms: u64) -> io::Result<bool> {
    let applies = |paused: i64| paused == 0 || collection_id == 0 || paused == collection_id;
    Ok(list_active(read, now_ms)?.iter().any(|pause| applies(pause.collection_id))
        || SnapshotView::new(read).has_unread(collection_id)?)
}

pub(super) fn is_all_paused(read: &dyn Read, now_ms: u64) -> io::Result<bool> {
    Ok(list_active(read, now_ms)?.iter().any(|pause| pause.collection_id == 0))
}
