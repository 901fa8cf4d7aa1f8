//! Idle collections. They keep their load, so clients see them as loaded, but query nodes hold none of their data.

use std::time::Duration;

use super::{ServingReply, is_load_current};
use crate::pb::store::{self, Residency};
use crate::state::engine::context::{ApplyError, CommandContext};
use crate::state::engine::event::Event;
use crate::state::engine::tables::{LOADS, SERVINGS};
use crate::state::serving::load::inherited_property;

/// The first apply version with idle collections.
pub const IDLE_RELEASE_SINCE: u32 = 12;
/// The property keys, first for a collection and then for its database.
pub const IDLE_TIMEOUT_KEYS: [&str; 2] = ["collection.idle_release.seconds", "database.idle_release.seconds"];

/// Returns how long a collection stays on query nodes without a search, or `None` if it always stays.
pub fn idle_timeout(row: &store::Collection, database: &store::Database) -> Option<Duration> {
    let seconds: u32 = inherited_property(row, database, IDLE_TIMEOUT_KEYS)?.parse().ok()?;
    (seconds > 0).then(|| Duration::from_secs(seconds.into()))
}

pub(super) fn release(
    ctx: &mut CommandContext<'_, '_>,
    collection_id: i64,
    load_ts: u64,
) -> Result<ServingReply, ApplyError> {
    let mut row = SERVINGS.get_or_default(ctx.txn, &collection_id)?;
    let changed = !row.is_idle() && !row.has_pending_load() && is_load_current(ctx.txn, collection_id, load_ts)?;
    if changed {
        row.set_residency(Residency::Idle);
        row.replicas.iter_mut().for_each(|replica| replica.delegators.clear());
        row.clear_unserved();
        SERVINGS.put(ctx.txn, &collection_id, &row);
        ctx.events.push(Event::ServingChanged { collection_id });
    }
    Ok(ServingReply::Recorded { changed })
}

pub(super) fn wake(ctx: &mut CommandContext<'_, '_>, collection_id: i64, ts: u64) -> Result<ServingReply, ApplyError> {
    let mut row = SERVINGS.get_or_default(ctx.txn, &collection_id)?;
    let Some(load) = LOADS.get(ctx.txn, &collection_id)?.filter(|_| row.is_idle()) else {
        return Ok(ServingReply::Recorded { changed: false });
    };
    row.set_residency(Residency::Waking);
    SERVINGS.put(ctx.txn, &collection_id, &row);
    // Data that survived the release has missed changes. To a new load it is a leftover, which is never reused.
    LOADS.put(ctx.txn, &collection_id, &store::Load { created_ts: ts, ..load });
    ctx.events.push(Event::ServingChanged { collection_id });
    Ok(ServingReply::Recorded { changed: true })
}

impl store::Serving {
    pub fn is_idle(&self) -> bool {
        self.residency() == Residency::Idle
    }

    /// Whether a load request waits for partitions or replicas.
    pub fn has_pending_load(&self) -> bool {
        self.target_version == 0 || self.waiting > 0 || !self.awaited_replicas.is_empty()
    }

    /// Returns a vchannel that has no serviceable delegator in any replica.
    pub fn unserved_channel(&self) -> Option<&String> {
        let delegators = || self.replicas.iter().flat_map(|replica| &replica.delegators);
        self.channels.iter().find(|channel| !delegators().any(|entry| entry.serviceable && entry.channel == **channel))
    }
}
