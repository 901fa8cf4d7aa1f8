//! Changes that the WAL does not carry: imports, releases of partitions and truncations. A delegator learns of them
//! only from its next target. So each stays on record until proxies use no delegator with an older one.

use std::io;

use roost_machine::injected_bug;

use crate::error::Rejection;
use crate::pb::store;
use crate::state::engine::tables::{LOADS, SERVINGS};
use crate::state::{ApplyError, CommandContext};

/// A collection that is idle, or that no leader has planned yet, has no delegators that could lack a change.
fn record(
    ctx: &mut CommandContext<'_, '_>,
    collection_id: i64,
    change: impl FnOnce(&mut store::Serving),
) -> io::Result<()> {
    if ctx.rules.records_unserved_changes()
        && let Some(mut row) = SERVINGS.get(ctx.txn, &collection_id)?.filter(|row| !row.is_idle())
    {
        change(&mut row);
        SERVINGS.put(ctx.txn, &collection_id, &row);
    }
    Ok(())
}

pub(crate) fn on_import(ctx: &mut CommandContext<'_, '_>, job: &store::ImportJob) -> io::Result<()> {
    if !LOADS.get(ctx.txn, &job.collection_id)?.is_some_and(|load| load.includes_any(&job.partitions))
        || injected_bug::is_active("publish-old-delegator")
    {
        return Ok(());
    }
    record(ctx, job.collection_id, |row| row.unserved_imports.push(job.id))
}

pub(crate) fn on_release(ctx: &mut CommandContext<'_, '_>, collection_id: i64, partitions: Vec<i64>) -> io::Result<()> {
    if injected_bug::is_active("search-released-partition") {
        return Ok(());
    }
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
