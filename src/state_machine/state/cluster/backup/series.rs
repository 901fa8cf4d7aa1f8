//! What a restore, a clone and a rewind of the clock do to a cluster's series of backups.

use std::io;

use roost_machine::kv::Txn;

use super::{BACKUP_REGISTRY, BACKUPS, cuts, rows};
use crate::pb::store;
use crate::state::cluster::id;
use crate::state::engine::clock;

/// After a restore, turns the current series into an ancestor. The restored state lists its own backup as still in
/// progress, so that backup is marked as complete.
pub fn inherit(txn: &mut Txn<'_>) -> io::Result<()> {
    let Some(mut old) = BACKUP_REGISTRY.get(txn, &())? else { return Ok(()) };
    if let Some(row) = BACKUPS.get(txn, &old.writing)? {
        let ended_ms = clock::now_ms(txn)?.max(1);
        let next_id = id::next(txn)?;
        BACKUPS.put(txn, &old.writing, &store::Backup { ended_ms, next_id, ..row });
    }
    cuts::inherit(txn, &old)?;
    if !old.series.is_empty() {
        old.ancestors.insert(old.series, 0);
    }
    let store::BackupBook { family, ancestors, number, count, drop_tolerance_ms, removals, .. } = old;
    let registry =
        store::BackupBook { family, ancestors, number, count, drop_tolerance_ms, removals, ..Default::default() };
    BACKUP_REGISTRY.put(txn, &(), &registry);
    Ok(())
}

/// Turns this cluster's series into an ancestor, because a clone of the cluster has written to it too.
pub(crate) fn retire_series(txn: &mut Txn<'_>) -> io::Result<()> {
    let Some(mut registry) = BACKUP_REGISTRY.get(txn, &())?.filter(|registry| !registry.series.is_empty()) else {
        return Ok(());
    };
    rows::abort_in_progress(txn, &mut registry);
    registry.ancestors.insert(std::mem::take(&mut registry.series), 0);
    registry.first_ms = 0;
    registry.success_ms = 0;
    rows::save_registry(txn, registry);
    Ok(())
}

/// Handles a clock rewind to `to_ms`. A backup protects the files discarded after its start time, so no start time may
/// stay in the future. The next scheduled backup becomes due immediately.
pub(crate) fn rewind(txn: &mut Txn<'_>, to_ms: u64) -> io::Result<()> {
    for (name, row) in BACKUPS.page(txn, &(), None, usize::MAX)?.into_iter().filter(|(_, row)| row.begun_ms > to_ms) {
        BACKUPS.put(txn, &name, &store::Backup { begun_ms: to_ms, ..row });
    }
    let Some(mut registry) = BACKUP_REGISTRY.get(txn, &())? else { return Ok(()) };
    if registry.success_ms.max(registry.failed_ms) > to_ms {
        registry.wanted = registry.number.saturating_add(1);
    }
    for time_ms in [&mut registry.first_ms, &mut registry.success_ms, &mut registry.failed_ms] {
        *time_ms = to_ms.min(*time_ms);
    }
    BACKUP_REGISTRY.put(txn, &(), &registry);
    Ok(())
}
