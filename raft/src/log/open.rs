//! Opens the Raft log, and refuses one that has lost what it acknowledged.

use std::io;
use std::num::NonZero;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;

use super::cache::LogCache;
use super::growth::LogGrowth;
use super::rows;
use super::store::{LogStore, PURGED_KEY, State, VOTE_KEY, index_after, read_meta};
use crate::kv::{Read, Space};
use crate::storage::damage::damage_error;
use crate::storage::engine::Engine;
use crate::storage::log_files::LogFiles;
use crate::storage::segment::Record;
use crate::storage::wal::{SyncedPosition, WalSyncer};
use crate::types::{LogId, Vote};

/// Why a log cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum LogOpenError {
    #[error(
        "this disk has lost acknowledged data: its Raft log ends at index {found_index} (vote of term {found_term}), \
         but index {} (vote of term {}) was durable before. Keep the directory for diagnosis; start this node on an \
         empty directory under a new node id and run `roostctl member replace`", synced.index, synced.vote_term
    )]
    Lost { found_index: u64, found_term: u64, synced: SyncedPosition },
    #[error(
        "synced.mark is missing or damaged, so Roost cannot check whether this disk still holds everything that it \
         acknowledged. Restore the file, or start this node on an empty directory under a new node id and \
         run `roostctl member replace`"
    )]
    NoMark,
    #[error("the Raft log cannot be read: {0}")]
    Io(#[from] io::Error),
}

impl LogStore {
    /// Like [`Self::is_pristine`], for a log that is not open yet. A disk gets files only after a vote.
    pub(crate) fn is_empty(engine: &dyn Read) -> io::Result<bool> {
        let last = rows::last(engine)?.max(read_meta(engine, PURGED_KEY)?);
        Ok(read_meta::<Vote>(engine, VOTE_KEY)?.is_none() && last.is_none())
    }

    /// Opens the log of the engine in `db_dir`. Fails if the log is shorter than what was durable before.
    pub fn open(engine: Arc<dyn Engine>, wal: WalSyncer, db_dir: &Path) -> Result<Self, LogOpenError> {
        let vote: Option<Vote> = read_meta(engine.as_ref(), VOTE_KEY)?;
        let purged: Option<LogId> = read_meta(engine.as_ref(), PURGED_KEY)?;
        let last_row = rows::last(engine.as_ref())?;
        let files = LogFiles::open(db_dir, engine.log_segment_bytes(), index_after(purged))?;
        let last_record = read_last_record(&files)?;
        let last = last_record.as_ref().map(|record| record.entry.log_id).or(last_row).max(purged);
        check_synced(&wal, vote, last)?;
        check_start(&files, last_row.max(purged))?;
        // A mark of 0 also stands for an empty log.
        files.resume(NonZero::new(wal.synced().index).map_or(0, |synced| synced.get() + 1))?;
        if let Some(record) = &last_record {
            wal.record_durable(record.entry.log_id.index())?;
        }
        let committed_below = last_record.map_or(0, |record| record.committed_below);
        let state = State {
            vote,
            last,
            purged,
            rows_end: index_after(last_row),
            uses_files: files.range().is_some(),
            committed_below: committed_below.max(rows::committed_below(engine.as_ref())?),
            last_membership_index: 0,
            cache: LogCache::default(),
            growth: measure(engine.as_ref(), last_row, &files),
        };
        Ok(LogStore { engine, files: Arc::new(files), wal, state: Arc::new(Mutex::new(state)) })
    }
}

fn read_last_record(files: &LogFiles) -> io::Result<Option<Record>> {
    let Some(last) = files.range().and_then(|mut range| range.next_back()) else { return Ok(None) };
    Ok(files.read(last..last + 1, 0)?.pop())
}

fn check_synced(wal: &WalSyncer, vote: Option<Vote>, last: Option<LogId>) -> Result<(), LogOpenError> {
    if wal.mark_was_missing() && (vote.is_some() || last.is_some()) {
        return Err(LogOpenError::NoMark);
    }
    let found_index = last.map_or(0, |id| id.index());
    let found_term = vote.map_or(0, |vote| vote.leader_id().term);
    let synced = wal.synced();
    if found_index < synced.index || found_term < synced.vote_term {
        return Err(LogOpenError::Lost { found_index, found_term, synced });
    }
    Ok(())
}

/// Fails unless the files continue the log after `before`.
fn check_start(files: &LogFiles, before: Option<LogId>) -> io::Result<()> {
    let expected = index_after(before);
    match files.range() {
        // The first entry of a cluster has the index 0, and openraft's tests also begin at 1.
        Some(range) if range.start > expected.max(1) => {
            Err(damage_error(format!("the Raft log entries from {expected} to {} are missing", range.start - 1)))
        }
        _ => Ok(()),
    }
}

fn measure(engine: &dyn Engine, last_row: Option<LogId>, files: &LogFiles) -> LogGrowth {
    let mut growth = LogGrowth::new(last_row.map_or(0, |id| id.index()), engine.size(Space::LOG));
    for (range, bytes) in files.sizes() {
        growth.record_append(range.end.saturating_sub(1), bytes);
    }
    growth
}
