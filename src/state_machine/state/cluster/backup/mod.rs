//! Tracks the retained metadata backups and the backup in progress. A backup's row is committed before the state is
//! copied, so garbage collection knows in time which files to keep (pins.rs).
//!
//! A cluster numbers its backups within a *series*. A restored cluster starts a new series, and the earlier series
//! become its *ancestors*. All series that descend from one cluster form a *family*.
//!
//! `cuts` records how far a backup has flushed each vchannel, and `removals` the rights that ended after a backup.

pub mod cuts;
mod pins;
pub mod removals;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::io;

use chrono::DateTime;
use prost::Message;
use roost_machine::kv::{Read, Txn};
use serde::{Deserialize, Serialize};

use super::id;
use crate::error::Rejection;
use crate::pb::common::SegmentState;
use crate::pb::store;
use crate::state::catalog::collection::reopen::ReopenCollection;
use crate::state::data::collection_snapshot::SnapshotView;
use crate::state::engine::clock;
use crate::state::engine::context::{ApplyError, CommandContext, CommandResult};
use crate::state::engine::limits::test_scaled;
use crate::state::engine::reply::Reply;
use crate::state::engine::table::Table;
use crate::state::engine::tables::{CLUSTERINGS, PARTITION_STATS, SEGMENTS};

pub use pins::BackupPins;

/// `writing` names the backup in progress. `wanted` is the lowest backup number that an operator awaits, or 0.
pub const BACKUP_REGISTRY: Table<(), store::BackupBook> = Table::new(0x0c, "backup book");
/// Keyed by name, which begins with the time.
pub const BACKUPS: Table<String, store::Backup> = Table::new(0x0d, "backup");

pub const MAX_BACKUPS: u32 = 1000;
/// Maximum number of [`open_ids`] in a backup's row.
const MAX_OPEN_IDS: usize = 16_384;
const MAX_ROW_BYTES: usize = 256 << 10;
const MAX_FAILURE_CHARS: usize = 500;
/// The first apply version that retains backups from any series of the family, and allows a clock rewind.
const FAMILY_BACKUPS_SINCE: u32 = 11;
/// The first apply version that records a backup's flush, and the removals of access after it.
pub const CUTS_SINCE: u32 = 13;

/// The Raft log stores variants by index: only append variants, never reorder, change or remove them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupCommand {
    /// An operator requests a new backup. A backup that is already in progress does not satisfy the request.
    Request,
    /// The leader is about to copy the state. Aborts any backup in progress.
    Begin {
        /// A random number, which becomes the series id if the cluster has none.
        series: u32,
    },
    /// Retains an encoded `store::Backup`: the backup in progress once it is verified, or a discovered ancestor backup.
    Keep(#[serde(with = "serde_bytes")] Vec<u8>),
    /// Records a failure, and aborts any backup in progress.
    Fail {
        reason: String,
    },
    Remove {
        name: String,
    },
    /// Records the leader's `gc_drop_tolerance_ms`, for offline readers of a backup.
    Configure {
        drop_tolerance_ms: u64,
    },
    /// Records the result of an operator's verification. `fault` is empty if the backup has passed.
    Verified {
        name: String,
        fault: String,
    },
    /// Records the time ticks at which the backup in progress has flushed these vchannels.
    RecordCuts(Vec<(String, u64)>),
    Reopen(ReopenCollection),
}

/// Variants are stored by index: only append them, never reorder, change or remove them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupReply {
    Done,
    /// The reply to `Request`: the lowest backup number that satisfies the request.
    Requested {
        number: u64,
    },
    Begun {
        name: String,
    },
}

impl BackupCommand {
    pub fn name(&self) -> &'static str {
        match self {
            BackupCommand::Request => "request_backup",
            BackupCommand::Begin { .. } => "begin_backup",
            BackupCommand::Keep(_) => "keep_backup",
            BackupCommand::Fail { .. } => "fail_backup",
            BackupCommand::Remove { .. } => "remove_backup",
            BackupCommand::Configure { .. } => "configure_backups",
            BackupCommand::Verified { .. } => "record_backup_verification",
            BackupCommand::RecordCuts(_) => "record_backup_cuts",
            BackupCommand::Reopen(_) => "reopen_collection",
        }
    }

    pub(crate) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> CommandResult {
        let mut registry = registry(ctx.txn)?;
        let mut reply = BackupReply::Done;
        match self {
            BackupCommand::Request => {
                registry.wanted = registry.number.saturating_add(1);
                reply = BackupReply::Requested { number: registry.wanted };
            }
            BackupCommand::Begin { series } => reply = BackupReply::Begun { name: begin(ctx, &mut registry, *series)? },
            BackupCommand::Keep(row) => retain(ctx, &mut registry, row)?,
            BackupCommand::Fail { reason } => fail(ctx, &mut registry, reason),
            BackupCommand::Remove { name } => remove(ctx, &mut registry, name)?,
            BackupCommand::Configure { drop_tolerance_ms } => registry.drop_tolerance_ms = Some(*drop_tolerance_ms),
            BackupCommand::Verified { name, fault } => {
                if let Some(row) = BACKUPS.get(ctx.txn, name)? {
                    let fault = fault.chars().take(MAX_FAILURE_CHARS).collect();
                    BACKUPS.put(ctx.txn, name, &store::Backup { fault, ..row });
                }
            }
            BackupCommand::RecordCuts(time_ticks) => cuts::record(ctx.txn, &registry, time_ticks)?,
            BackupCommand::Reopen(command) => command.apply(ctx)?,
        }
        registry.revision = registry.revision.wrapping_add(1);
        BACKUP_REGISTRY.put(ctx.txn, &(), &registry);
        Ok(Reply::Backup(reply))
    }
}

impl fmt::Display for BackupCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            BackupCommand::Request => write!(f, "request backup"),
            BackupCommand::Begin { .. } => write!(f, "begin backup"),
            BackupCommand::Keep(row) => {
                let name = store::Backup::decode(row.as_slice()).unwrap_or_default().name;
                write!(f, "keep backup {}", name.escape_debug())
            }
            BackupCommand::Fail { reason } => write!(f, "fail backup: {}", reason.escape_debug()),
            BackupCommand::Remove { name } => write!(f, "remove backup {}", name.escape_debug()),
            BackupCommand::Verified { name, fault } => {
                write!(f, "verified backup {}: {}", name.escape_debug(), fault.escape_debug())
            }
            BackupCommand::Configure { drop_tolerance_ms } => {
                write!(f, "configure backups drop_tolerance_ms={drop_tolerance_ms}")
            }
            BackupCommand::RecordCuts(time_ticks) => write!(f, "record cuts of {} vchannels", time_ticks.len()),
            BackupCommand::Reopen(command) => write!(f, "reopen collection id={}", command.collection_id),
        }
    }
}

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
    abort_in_progress(txn, &mut registry);
    registry.ancestors.insert(std::mem::take(&mut registry.series), 0);
    (registry.first_ms, registry.success_ms, registry.revision) = (0, 0, registry.revision.wrapping_add(1));
    BACKUP_REGISTRY.put(txn, &(), &registry);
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

fn begin(
    ctx: &mut CommandContext<'_, '_>,
    registry: &mut store::BackupBook,
    series: u32,
) -> Result<String, ApplyError> {
    abort_in_progress(ctx.txn, registry);
    if registry.series.is_empty() {
        (registry.series, registry.first_ms) = (format!("{series:08x}"), ctx.now_ms);
    }
    if registry.family.is_empty() {
        registry.family.clone_from(&registry.series);
    }
    registry.number = registry.number.saturating_add(1);
    registry.attempts = registry.attempts.saturating_add(1);
    let time = i64::try_from(ctx.now_ms).ok().and_then(DateTime::from_timestamp_millis).unwrap_or_default();
    let name = format!("{}-{}-{:06}", time.format("%Y%m%dT%H%M%SZ"), registry.series, registry.number);
    let family = registry.family.clone();
    let begun_ms = ctx.now_ms;
    put(ctx.txn, registry, &store::Backup { name: name.clone(), family, begun_ms, ..store::Backup::default() })?;
    registry.writing.clone_from(&name);
    Ok(name)
}

fn retain(
    ctx: &mut CommandContext<'_, '_>,
    registry: &mut store::BackupBook,
    encoded: &[u8],
) -> Result<(), ApplyError> {
    let decoded = Some(encoded).filter(|row| row.len() <= MAX_ROW_BYTES).map(store::Backup::decode);
    let mut row = decoded.and_then(Result::ok).filter(|row| row.ended_ms != 0).unwrap_or_default();
    if ctx.apply_version < CUTS_SINCE {
        // Older members drop the fields that they do not know, and all must store the same row.
        row.unflushed.clear();
    }
    let (series, number) = parse_name(&row.name).ok_or_else(|| Rejection::invalid("not the record of a backup"))?;
    let mut begun_ms = row.begun_ms;
    if ctx.apply_version >= FAMILY_BACKUPS_SINCE {
        // The clock may have been rewound since the row was read, or since an ancestor wrote it.
        begun_ms = BACKUPS.get(ctx.txn, &row.name)?.map_or(ctx.now_ms, |stored| stored.begun_ms).min(begun_ms);
        if series != registry.series && !row.family.is_empty() && row.family == registry.family {
            registry.ancestors.entry(series.to_owned()).or_insert(0);
        }
    }
    if row.name == registry.writing {
        registry.success_ms = begun_ms;
        registry.is_incomplete = !row.unflushed.is_empty();
        (registry.writing, registry.failure, registry.attempts) = (String::new(), String::new(), 0);
        registry.wanted = if registry.wanted > number { registry.wanted } else { 0 };
    } else if !registry.ancestors.contains_key(series) {
        return Err(Rejection::invalid(format!("backup {} is not being written", row.name)).into());
    }
    put(ctx.txn, registry, &store::Backup { begun_ms, ..row })
}

fn put(txn: &mut Txn<'_>, registry: &mut store::BackupBook, row: &store::Backup) -> Result<(), ApplyError> {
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

fn fail(ctx: &mut CommandContext<'_, '_>, registry: &mut store::BackupBook, reason: &str) {
    // A backup that failed before `Begin` also consumes a number, so that a waiting request sees the failure.
    if registry.writing.is_empty() {
        registry.number = registry.number.saturating_add(1);
    }
    abort_in_progress(ctx.txn, registry);
    registry.failure = reason.chars().take(MAX_FAILURE_CHARS).collect();
    (registry.failed_number, registry.failed_ms, registry.attempts) = (registry.number, ctx.now_ms, 0);
    registry.failures = registry.failures.saturating_add(1);
    registry.wanted = if registry.wanted > registry.number { registry.wanted } else { 0 };
}

fn abort_in_progress(txn: &mut Txn<'_>, registry: &mut store::BackupBook) {
    if !registry.writing.is_empty() {
        BACKUPS.delete(txn, &std::mem::take(&mut registry.writing));
        registry.count = registry.count.saturating_sub(1);
    }
}

fn remove(ctx: &mut CommandContext<'_, '_>, registry: &mut store::BackupBook, name: &String) -> Result<(), ApplyError> {
    if *name == registry.writing || BACKUPS.get(ctx.txn, name)?.is_none() {
        return Err(Rejection::invalid(format!("there is no kept backup {}", ctx.name_for_error(name))).into());
    }
    BACKUPS.delete(ctx.txn, name);
    registry.count = registry.count.saturating_sub(1);
    if let Some((series, number)) = parse_name(name)
        && let Some(max_removed) = registry.ancestors.get_mut(series)
    {
        *max_removed = number.max(*max_removed);
    }
    Ok(removals::expire(ctx.txn)?)
}
