//! Changes that the WAL does not carry: imports, releases of partitions and truncations. A delegator learns of them
//! only from its next target. So each stays on record until proxies use no delegator with an older one.

use std::io;

use serde::{Deserialize, Serialize};

use super::{ServingReply, is_load_current};
use crate::error::Rejection;
use crate::pb::store;
use crate::state::engine::context::{ApplyError, CommandContext};
use crate::state::engine::event::Event;
use crate::state::engine::tables::{LOADS, SERVINGS};

/// The first apply version that records these changes.
pub const MIN_VERSION_SINCE: u32 = 13;

/// Proposed by the leader once proxies have forgotten all delegators whose target is older than `min_version`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfirmChanges {
    pub collection_id: i64,
    /// The load's `updated_ts` as seen by the proposer. If the load has changed since, the command is a no-op.
    pub load_ts: u64,
    pub min_version: i64,
    /// The recorded changes that all targets from `min_version` on include; see `store::Serving`.
    pub imports: Vec<i64>,
    pub releases: Vec<i64>,
    pub truncation: Option<u64>,
}

impl ConfirmChanges {
    pub fn is_empty(&self) -> bool {
        self.imports.is_empty() && self.releases.is_empty() && self.truncation.is_none()
    }

    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<ServingReply, ApplyError> {
        let collection_id = self.collection_id;
        let old = SERVINGS.get_or_default(ctx.txn, &collection_id)?;
        let mut row = store::Serving { min_version: old.min_version.max(self.min_version), ..old.clone() };
        row.unserved_imports.retain(|job| !self.imports.contains(job));
        row.unserved_releases.retain(|partition| !self.releases.contains(partition));
        row.unserved_truncation.take_if(|index| Some(*index) == self.truncation);
        let changed = row != old && is_load_current(ctx.txn, collection_id, self.load_ts)?;
        if changed {
            SERVINGS.put(ctx.txn, &collection_id, &store::Serving { collection_id, ..row });
            // This evicts the delegators again, in case a proxy has cached a response that crossed the first eviction.
            ctx.events.push(Event::ServingChanged { collection_id });
        }
        Ok(ServingReply::Recorded { changed })
    }
}

/// A collection that is idle, or that no leader has planned yet, has no delegators that could lack a change.
fn record(
    ctx: &mut CommandContext<'_, '_>,
    collection_id: i64,
    change: impl FnOnce(&mut store::Serving),
) -> io::Result<()> {
    if ctx.apply_version >= MIN_VERSION_SINCE
        && let Some(mut row) = SERVINGS.get(ctx.txn, &collection_id)?.filter(|row| !row.is_idle())
    {
        change(&mut row);
        SERVINGS.put(ctx.txn, &collection_id, &row);
    }
    Ok(())
}

pub(crate) fn on_import(ctx: &mut CommandContext<'_, '_>, job: &store::ImportJob) -> io::Result<()> {
    if !LOADS.get(ctx.txn, &job.collection_id)?.is_some_and(|load| load.includes_any(&job.partitions)) {
        return Ok(());
    }
    record(ctx, job.collection_id, |row| row.unserved_imports.push(job.id))
}

pub(crate) fn on_release(ctx: &mut CommandContext<'_, '_>, collection_id: i64, partitions: Vec<i64>) -> io::Result<()> {
    record(ctx, collection_id, |row| {
        row.unserved_releases.extend(partitions);
        row.unserved_releases.sort_unstable();
        row.unserved_releases.dedup();
    })
}

pub(crate) fn on_truncation(ctx: &mut CommandContext<'_, '_>, collection_id: i64) -> io::Result<()> {
    let index = ctx.index;
    record(ctx, collection_id, |row| row.unserved_truncation = Some(index))
}

/// Fails while searches may still find the rows of a released partition.
pub(crate) fn check_released(ctx: &CommandContext<'_, '_>, partition: &store::Partition) -> Result<(), ApplyError> {
    if SERVINGS.get_or_default(ctx.txn, &partition.collection_id)?.unserved_releases.contains(&partition.id) {
        let detail = format!("partition {} is still searched: drop it when its release has ended", partition.name);
        return Err(Rejection::Unavailable { detail }.into());
    }
    Ok(())
}

impl store::Serving {
    pub(super) fn clear_unserved(&mut self) {
        self.unserved_imports.clear();
        self.unserved_releases.clear();
        self.unserved_truncation = None;
    }
}
