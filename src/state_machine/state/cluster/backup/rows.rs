//! Reads and writes the rows of backups, and the registry that counts them.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io;

use roost_machine::kv::{Read, Txn};

use super::{BACKUP_REGISTRY, BACKUPS};
use crate::error::Rejection;
use crate::pb::common::SegmentState;
use crate::pb::store;
use crate::state::ApplyError;
use crate::state::data::collection_snapshot::SnapshotView;
use crate::state::engine::limits::test_scaled;
use crate::state::engine::tables::{CLUSTERINGS, PARTITION_STATS, SEGMENTS};

pub const MAX_BACKUPS: u32 = 1000;
/// Maximum number of [`open_ids`] in a backup's row.
const MAX_OPEN_IDS: usize = 16_384;
pub(super) const MAX_FAILURE_CHARS: usize = 500;

/// Returns the series and the number in a name such as `20260131T030000Z-5f3a09c1-000042`.
pub fn parse_name(name: &str) -> Option<(&str, u64)> {
    let [time, series, number] = *name.split('-').collect::<Vec<_>>() else { return None };
    let is_time = time.len() == 16 && time.chars().all(|ch| ch.is_ascii_digit() || "TZ".contains(ch));
    let is_series = series.len() == 8 && series.chars().all(|ch| ch.is_ascii_hexdigit());
    let is_number = number.len() <= 20 && number.chars().all(|ch| ch.is_ascii_digit());
    (is_time && is_series && is_number).then_some((series, number.parse().ok()?))
}

pub fn registry(read: &dyn Read) -> io::Result<store::BackupBook> {
    BACKUP_REGISTRY.get_or_default(read, &())
}

/// Writes the registry with a new revision. Every backup command ends with this.
pub(crate) fn save_registry(txn: &mut Txn<'_>, registry: store::BackupBook) {
    BACKUP_REGISTRY.put(txn, &(), &store::BackupBook { revision: registry.revision.wrapping_add(1), ..registry });
}

pub(super) fn put(txn: &mut Txn<'_>, registry: &mut store::BackupBook, row: &store::Backup) -> Result<(), ApplyError> {
    if BACKUPS.get(txn, &row.name)?.is_none() {
        if registry.count >= test_scaled(MAX_BACKUPS) {
            let detail = format!("{MAX_BACKUPS} backups are kept; remove some with `roostctl backup remove`");
            return Err(Rejection::QuotaExceeded { detail }.into());
        }
        registry.count += 1;
    }
    BACKUPS.put(txn, &row.name, row);
    Ok(())
}

pub(super) fn abort_in_progress(txn: &mut Txn<'_>, registry: &mut store::BackupBook) {
    if !registry.writing.is_empty() {
        BACKUPS.delete(txn, &std::mem::take(&mut registry.writing));
        registry.count = registry.count.saturating_sub(1);
    }
}

/// Returns the completed backups, newest first, without their `open_ids`.
pub fn list_retained(read: &dyn Read) -> io::Result<Vec<store::Backup>> {
    let mut backups = Vec::new();
    BACKUPS.for_each(read, &(), |_, row| backups.extend((row.ended_ms != 0).then(|| without_open_ids(row))))?;
    sort_newest_first(&mut backups);
    Ok(backups)
}

pub fn without_open_ids(backup: store::Backup) -> store::Backup {
    store::Backup { open_ids: Vec::new(), lists_open_ids: false, ..backup }
}

/// Sorts by start time. The clock may have been ahead, so within a series the backup number takes precedence.
pub fn sort_newest_first(backups: &mut [store::Backup]) {
    let position =
        |backup: &store::Backup| parse_name(&backup.name).map(|(series, number)| (series.to_owned(), number));
    backups.sort_by_cached_key(|backup| Reverse(position(backup)));
    let mut series_min_ms: BTreeMap<Option<String>, u64> = BTreeMap::new();
    let mut times = BTreeMap::new();
    for backup in backups.iter() {
        let min_ms = series_min_ms.entry(position(backup).map(|(series, _)| series)).or_insert(u64::MAX);
        *min_ms = backup.begun_ms.min(*min_ms);
        times.insert(backup.name.clone(), *min_ms);
    }
    backups.sort_by_key(|backup| Reverse(times.get(&backup.name).copied()));
}

/// Returns the ids whose files may still be replaced: unflushed or importing segments, and partition stats versions.
/// Returns `None` if there are too many for a backup row.
pub fn open_ids(read: &dyn Read) -> io::Result<Option<Vec<i64>>> {
    let mut ids = Vec::new();
    SEGMENTS.for_each(read, &(), |id, row| {
        let is_closed = matches!(row.state(), SegmentState::Flushed | SegmentState::Dropped) && !row.importing;
        ids.extend((!is_closed).then_some(id));
    })?;
    PARTITION_STATS.for_each(read, &(), |_, row| ids.extend([row.version, row.previous]))?;
    CLUSTERINGS.for_each(read, &(), |_, row| ids.push(row.version))?;
    ids.extend(SnapshotView::new(read).unflushed_segments()?);
    ids.retain(|id| *id != 0);
    ids.sort_unstable();
    ids.dedup();
    Ok((ids.len() <= MAX_OPEN_IDS).then_some(ids))
}
