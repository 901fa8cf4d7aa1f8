//! Backups: which ones are kept, and which one is being written. A backup has its row before its snapshot is taken, so
//! garbage collection knows in time which files to keep (`pins`).

mod pins;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::io;

use chrono::DateTime;
use prost::Message;
use roost_raft::kv::{Read, Txn};
use serde::{Deserialize, Serialize};

use super::collection_snapshot::SnapshotView;
use super::context::{CommandContext, Outcome, Refusal};
use super::limits::scaled;
use super::reply::Reply;
use super::table::Table;
use super::tables::{CLUSTERINGS, PARTITION_STATS, SEGMENTS};
use super::{clock, id};
use crate::error::Rejection;
use crate::pb::common::SegmentState;
use crate::pb::store;

pub use pins::Pins;

pub const BACKUP_BOOK: Table<(), store::BackupBook> = Table::new(0x0c, "backup book");
/// Keyed by name, which begins with the time.
pub const BACKUPS: Table<String, store::Backup> = Table::new(0x0d, "backup");

/// Maximum number of rows.
pub const MAX_BACKUPS: u32 = 1000;
/// Maximum length of a row's `open_ids`.
const MAX_OPEN_IDS: usize = 16_384;
const MAX_ROW_BYTES: usize = 256 << 10;
const MAX_FAILURE_CHARS: usize = 500;
/// The first apply version that keeps the backups of the whole family, and whose clock may go back.
const RELATIVES_SINCE: u32 = 11;

/// The log stores variants by index: only append variants, never reorder, change or remove them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupCommand {
    /// An operator requests a backup that begins from now on.
    Ask,
    /// The leader will take a snapshot now. A backup that was being written is given up.
    Begin {
        /// A random number, which becomes the series if the cluster has none.
        series: u32,
    },
    /// An encoded `store::Backup`: the one that was being written is verified, or one of an ancestor was found.
    Keep(#[serde(with = "serde_bytes")] Vec<u8>),
    /// A backup has failed. Gives up the one that is being written.
    Fail {
        reason: String,
    },
    Remove {
        name: String,
    },
    /// Records the leader's setting.
    Configure {
        drop_tolerance_ms: u64,
    },
}

/// Variants are stored by index: only append them, never reorder, change or remove them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupReply {
    Done,
    /// The lowest number of a backup that meets the request.
    Asked {
        number: u64,
    },
    Begun {
        name: String,
    },
}

impl BackupCommand {
    /// Returns the name for metrics and traces.
    pub fn name(&self) -> &'static str {
        match self {
            BackupCommand::Ask => "request_backup",
            BackupCommand::Begin { .. } => "begin_backup",
            BackupCommand::Keep(_) => "keep_backup",
            BackupCommand::Fail { .. } => "fail_backup",
            BackupCommand::Remove { .. } => "remove_backup",
            BackupCommand::Configure { .. } => "configure_backups",
        }
    }

    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Outcome {
        let mut book = book(ctx.txn)?;
        let mut reply = BackupReply::Done;
        match self {
            BackupCommand::Ask => {
                book.wanted = book.number.saturating_add(1);
                reply = BackupReply::Asked { number: book.wanted };
            }
            BackupCommand::Begin { series } => reply = BackupReply::Begun { name: begin(ctx, &mut book, *series)? },
            BackupCommand::Keep(row) => keep(ctx, &mut book, row)?,
            BackupCommand::Fail { reason } => fail(ctx, &mut book, reason),
            BackupCommand::Remove { name } => remove(ctx, &mut book, name)?,
            BackupCommand::Configure { drop_tolerance_ms } => book.drop_tolerance_ms = Some(*drop_tolerance_ms),
        }
        book.revision = book.revision.wrapping_add(1);
        BACKUP_BOOK.put(ctx.txn, &(), &book);
        Ok(Reply::Backup(reply))
    }
}

impl fmt::Display for BackupCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            BackupCommand::Ask => write!(f, "request backup"),
            BackupCommand::Begin { .. } => write!(f, "begin backup"),
            BackupCommand::Keep(row) => {
                let name = store::Backup::decode(row.as_slice()).unwrap_or_default().name;
                write!(f, "keep backup {}", name.escape_debug())
            }
            BackupCommand::Fail { reason } => write!(f, "fail backup: {}", reason.escape_debug()),
            BackupCommand::Remove { name } => write!(f, "remove backup {}", name.escape_debug()),
            BackupCommand::Configure { drop_tolerance_ms } => {
                write!(f, "configure backups drop_tolerance_ms={drop_tolerance_ms}")
            }
        }
    }
}

/// Returns the series and the number in a name such as `20260131T030000Z-5f3a09c1-000042`.
pub fn parse_name(name: &str) -> Option<(&str, u64)> {
    let [time, series, number] = *name.split('-').collect::<Vec<_>>() else { return None };
    let is_time = time.len() == 16 && time.chars().all(|letter| letter.is_ascii_digit() || "TZ".contains(letter));
    let is_series = series.len() == 8 && series.chars().all(|letter| letter.is_ascii_hexdigit());
    let is_number = number.len() <= 20 && number.chars().all(|letter| letter.is_ascii_digit());
    (is_time && is_series && is_number).then_some((series, number.parse().ok()?))
}

pub fn book(read: &dyn Read) -> io::Result<store::BackupBook> {
    BACKUP_BOOK.get_or_default(read, &())
}

/// Returns the kept backups, the newest first, without their `open_ids`.
pub fn kept(read: &dyn Read) -> io::Result<Vec<store::Backup>> {
    let mut found = Vec::new();
    BACKUPS.for_each(read, &(), |_, row| found.extend((row.ended_ms != 0).then(|| without_open_ids(row))))?;
    newest_first(&mut found);
    Ok(found)
}

pub fn without_open_ids(backup: store::Backup) -> store::Backup {
    store::Backup { open_ids: Vec::new(), lists_open_ids: false, ..backup }
}

/// Sorts by time. A clock may have been ahead, so no backup counts as newer than a later one of its series.
pub fn newest_first(backups: &mut [store::Backup]) {
    let place = |backup: &store::Backup| parse_name(&backup.name).map(|(series, number)| (series.to_owned(), number));
    backups.sort_by_cached_key(|backup| Reverse(place(backup)));
    let mut limits: BTreeMap<Option<String>, u64> = BTreeMap::new();
    let mut times = BTreeMap::new();
    for backup in backups.iter() {
        let limit_ms = limits.entry(place(backup).map(|(series, _)| series)).or_insert(u64::MAX);
        *limit_ms = backup.begun_ms.min(*limit_ms);
        times.insert(backup.name.clone(), *limit_ms);
    }
    backups.sort_by_key(|backup| Reverse(times.get(&backup.name).copied()));
}

/// Returns the `open_ids` of a backup with this state, or `None` if they are too many for its row.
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

/// Makes the backups in a restored state those of an ancestor. The backup that was being written is the restored one.
pub fn inherit(txn: &mut Txn<'_>) -> io::Result<()> {
    let Some(mut old) = BACKUP_BOOK.get(txn, &())? else { return Ok(()) };
    if let Some(row) = BACKUPS.get(txn, &old.writing)? {
        let (ended_ms, next_id) = (clock::now_ms(txn)?.max(1), id::next(txn)?);
        BACKUPS.put(txn, &old.writing, &store::Backup { ended_ms, next_id, ..row });
    }
    if !old.series.is_empty() {
        old.ancestors.insert(old.series, 0);
    }
    let store::BackupBook { family, ancestors, number, count, drop_tolerance_ms, .. } = old;
    let book = store::BackupBook { family, ancestors, number, count, drop_tolerance_ms, ..Default::default() };
    BACKUP_BOOK.put(txn, &(), &book);
    Ok(())
}

/// Makes the own series an ancestor's, because a copy of this cluster has written to it too.
pub(super) fn leave_series(txn: &mut Txn<'_>) -> io::Result<()> {
    let Some(mut book) = BACKUP_BOOK.get(txn, &())?.filter(|book| !book.series.is_empty()) else { return Ok(()) };
    give_up(txn, &mut book);
    book.ancestors.insert(std::mem::take(&mut book.series), 0);
    (book.first_ms, book.success_ms, book.revision) = (0, 0, book.revision.wrapping_add(1));
    BACKUP_BOOK.put(txn, &(), &book);
    Ok(())
}

/// Follows the clock back to `to_ms`. A backup protects what is discarded after its beginning, so that must not stay in
/// the future. The next scheduled one is due at once.
pub(super) fn rewind(txn: &mut Txn<'_>, to_ms: u64) -> io::Result<()> {
    for (name, row) in BACKUPS.page(txn, &(), None, usize::MAX)?.into_iter().filter(|(_, row)| row.begun_ms > to_ms) {
        BACKUPS.put(txn, &name, &store::Backup { begun_ms: to_ms, ..row });
    }
    let Some(mut book) = BACKUP_BOOK.get(txn, &())? else { return Ok(()) };
    if book.success_ms.max(book.failed_ms) > to_ms {
        book.wanted = book.number.saturating_add(1);
    }
    for time_ms in [&mut book.first_ms, &mut book.success_ms, &mut book.failed_ms] {
        *time_ms = to_ms.min(*time_ms);
    }
    BACKUP_BOOK.put(txn, &(), &book);
    Ok(())
}

fn begin(ctx: &mut CommandContext<'_, '_>, book: &mut store::BackupBook, series: u32) -> Result<String, Refusal> {
    give_up(ctx.txn, book);
    if book.series.is_empty() {
        (book.series, book.first_ms) = (format!("{series:08x}"), ctx.now_ms);
    }
    if book.family.is_empty() {
        book.family.clone_from(&book.series);
    }
    book.number = book.number.saturating_add(1);
    book.attempts = book.attempts.saturating_add(1);
    let time = i64::try_from(ctx.now_ms).ok().and_then(DateTime::from_timestamp_millis).unwrap_or_default();
    let name = format!("{}-{}-{:06}", time.format("%Y%m%dT%H%M%SZ"), book.series, book.number);
    let (family, begun_ms) = (book.family.clone(), ctx.now_ms);
    put(ctx.txn, book, &store::Backup { name: name.clone(), family, begun_ms, ..store::Backup::default() })?;
    book.writing.clone_from(&name);
    Ok(name)
}

fn keep(ctx: &mut CommandContext<'_, '_>, book: &mut store::BackupBook, encoded: &[u8]) -> Result<(), Refusal> {
    let decoded = Some(encoded).filter(|row| row.len() <= MAX_ROW_BYTES).map(store::Backup::decode);
    let row = decoded.and_then(Result::ok).filter(|row| row.ended_ms != 0).unwrap_or_default();
    let (series, number) = parse_name(&row.name).ok_or_else(|| Rejection::invalid("not the record of a backup"))?;
    let mut begun_ms = row.begun_ms;
    if ctx.apply_version >= RELATIVES_SINCE {
        // The clock may have been taken back since the row was read, or written by an ancestor.
        begun_ms = BACKUPS.get(ctx.txn, &row.name)?.map_or(ctx.now_ms, |stored| stored.begun_ms).min(begun_ms);
        if series != book.series && !row.family.is_empty() && row.family == book.family {
            book.ancestors.entry(series.to_owned()).or_insert(0);
        }
    }
    if row.name == book.writing {
        book.success_ms = begun_ms;
        (book.writing, book.failure, book.attempts) = (String::new(), String::new(), 0);
        book.wanted = if book.wanted > number { book.wanted } else { 0 };
    } else if !book.ancestors.contains_key(series) {
        return Err(Rejection::invalid(format!("backup {} is not being written", row.name)).into());
    }
    put(ctx.txn, book, &store::Backup { begun_ms, ..row })
}

fn put(txn: &mut Txn<'_>, book: &mut store::BackupBook, row: &store::Backup) -> Result<(), Refusal> {
    if BACKUPS.get(txn, &row.name)?.is_none() {
        if book.count >= scaled(MAX_BACKUPS) {
            let detail = format!("{MAX_BACKUPS} backups are kept; remove some with `roostctl backup remove`");
            return Err(Rejection::QuotaExceeded { detail }.into());
        }
        book.count += 1;
    }
    BACKUPS.put(txn, &row.name, row);
    Ok(())
}

fn fail(ctx: &mut CommandContext<'_, '_>, book: &mut store::BackupBook, reason: &str) {
    // One that failed before it had a row takes a number too, so that it answers a request.
    if book.writing.is_empty() {
        book.number = book.number.saturating_add(1);
    }
    give_up(ctx.txn, book);
    book.failure = reason.chars().take(MAX_FAILURE_CHARS).collect();
    (book.failed_number, book.failed_ms, book.attempts) = (book.number, ctx.now_ms, 0);
    book.failures = book.failures.saturating_add(1);
    book.wanted = if book.wanted > book.number { book.wanted } else { 0 };
}

fn give_up(txn: &mut Txn<'_>, book: &mut store::BackupBook) {
    if !book.writing.is_empty() {
        BACKUPS.delete(txn, &std::mem::take(&mut book.writing));
        book.count = book.count.saturating_sub(1);
    }
}

fn remove(ctx: &mut CommandContext<'_, '_>, book: &mut store::BackupBook, name: &String) -> Result<(), Refusal> {
    if *name == book.writing || BACKUPS.get(ctx.txn, name)?.is_none() {
        return Err(Rejection::invalid(format!("there is no kept backup {}", ctx.quoted(name))).into());
    }
    BACKUPS.delete(ctx.txn, name);
    book.count = book.count.saturating_sub(1);
    if let Some((series, number)) = parse_name(name)
        && let Some(removed) = book.ancestors.get_mut(series)
    {
        *removed = number.max(*removed);
    }
    Ok(())
}
