//! The Raft log of one node. An append completes with the next group commit. A vote and a truncation wait for their own
//! sync. The file `synced.mark` records how far the log was synced, so that lost writes are detected at startup.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use openraft::entry::RaftEntry;
use openraft::storage::IOFlushed;
use parking_lot::Mutex;

use super::cache::LogCache;
use super::growth::LogGrowth;
use super::rows;
use crate::codec::{self, corrupt, log_key};
use crate::failpoint;
use crate::kv::{Batch, Read, Space};
use crate::offload::{blocking, run_blocking};
use crate::record::{self, StableFormat};
use crate::storage::engine::Engine;
use crate::storage::log_files::LogFiles;
use crate::storage::segment::Record;
use crate::storage::wal::WalSyncer;
use crate::types::{LogEntry, LogId, Payload, TypeConfig, Vote};

pub(super) const VOTE_KEY: &[u8] = b"vote";
pub(super) const PURGED_KEY: &[u8] = b"purged";
const LEASE_KEY: &[u8] = b"lease-ms";
/// Encoded bytes that one read returns for replication or apply. Far below the peers' message limit.
pub(super) const READ_BYTES_MAX: usize = 2 << 20;

pub(super) struct State {
    pub vote: Option<Vote>,
    pub last: Option<LogId>,
    pub purged: Option<LogId>,
    /// The entries below this index are rows, and the others are in files.
    pub rows_end: u64,
    /// Whether new entries go to the files.
    pub uses_files: bool,
    pub committed_below: u64,
    /// No membership that was appended since the start has a higher index.
    pub last_membership_index: u64,
    pub cache: LogCache,
    pub growth: LogGrowth,
}

/// The log. Clones share it.
#[derive(Clone)]
pub struct LogStore {
    pub(super) engine: Arc<dyn Engine>,
    pub(super) files: Arc<LogFiles>,
    pub(super) wal: WalSyncer,
    pub(super) state: Arc<Mutex<State>>,
}

/// A reader of the log for apply and replication tasks.
pub type LogReader = LogStore;

pub(super) fn read_meta<T: StableFormat>(engine: &dyn Read, key: &[u8]) -> io::Result<Option<T>> {
    engine.get(Space::META, key)?.map(|bytes| record::decode(&bytes)).transpose()
}

pub(super) fn index_after(log_id: Option<LogId>) -> u64 {
    log_id.map_or(0, |id| id.index() + 1)
}

/// Records in `batch` that the log begins after `log_id`.
pub(crate) fn mark_purged(batch: &mut Batch, log_id: LogId) -> io::Result<()> {
    batch.put(Space::META, PURGED_KEY, record::encode(&log_id)?);
    Ok(())
}

impl LogStore {
    /// Returns whether this disk has never voted and never stored an entry.
    pub fn is_pristine(&self) -> bool {
        let state = self.state.lock();
        state.vote.is_none() && state.last.is_none()
    }

    pub fn vote(&self) -> Option<Vote> {
        self.state.lock().vote
    }

    /// Returns the term of the stored vote.
    pub fn term(&self) -> u64 {
        self.vote().map_or(0, |vote| vote.leader_id().term)
    }

    pub fn last(&self) -> Option<LogId> {
        self.state.lock().last
    }

    pub fn purged(&self) -> Option<LogId> {
        self.state.lock().purged
    }

    /// Stores this process's leader lease duration. Returns the one before the restart, which a leader may still use.
    pub fn swap_lease(&self, lease: Duration) -> io::Result<Duration> {
        let previous: Option<u64> = read_meta(self.engine.as_ref(), LEASE_KEY)?;
        let lease_ms = u64::try_from(lease.as_millis()).unwrap_or(u64::MAX);
        if previous != Some(lease_ms) {
            let mut batch = Batch::default();
            batch.put(Space::META, LEASE_KEY, record::encode(&lease_ms)?);
            self.engine.write(batch)?;
            self.engine.sync()?;
        }
        Ok(Duration::from_millis(previous.unwrap_or(0)))
    }

    pub fn bytes_after(&self, index: u64) -> u64 {
        self.state.lock().growth.bytes_after(index)
    }

    /// Returns how far the log may be purged while keeping `keep_bytes` or `keep_entries`, whichever is less.
    pub fn purge_point(&self, keep_bytes: u64, keep_entries: u64) -> Option<u64> {
        let state = self.state.lock();
        let by_bytes = state.growth.purge_point(keep_bytes);
        let by_count = state.last.and_then(|last| last.index().checked_sub(keep_entries));
        by_bytes.max(by_count)
    }

    /// Returns an upper bound for the indexes of the memberships that were appended since the start.
    pub(crate) fn last_membership_index(&self) -> u64 {
        self.state.lock().last_membership_index
    }

    pub fn uses_files(&self) -> bool {
        self.state.lock().uses_files
    }

    /// Stores all further entries in files. The disk's marker must keep older releases away from now on.
    pub fn use_files(&self) {
        self.state.lock().uses_files = true;
    }

    pub(crate) fn files(&self) -> &Arc<LogFiles> {
        &self.files
    }

    /// Returns the first damage that a read of the files or of any rows has found.
    pub fn damage(&self) -> Option<String> {
        self.engine.damage().or_else(|| self.files.errors.damage.get().cloned())
    }

    /// Returns the first error of such a read, whatever its cause.
    pub fn failed_read(&self) -> Option<String> {
        self.engine.failed_read().or_else(|| self.files.errors.failed_read.get().cloned())
    }

    /// Returns the last entry that is known to be committed, unless it is purged.
    pub fn committed(&self) -> io::Result<Option<LogId>> {
        let end = self.state.lock().committed_below;
        Ok(self.entries(end.saturating_sub(1), end)?.pop().map(|entry| entry.log_id))
    }

    pub(super) async fn store_vote(&self, vote: &Vote) -> io::Result<()> {
        let mut batch = Batch::default();
        batch.put(Space::META, VOTE_KEY, record::encode(vote)?);
        self.engine.write(batch)?;
        failpoint::point("log.vote_written");
        self.wal.sync_vote(vote.leader_id().term).await?;
        self.state.lock().vote = Some(*vote);
        Ok(())
    }

    pub(super) fn append_entries(&self, entries: Vec<LogEntry>, done: IOFlushed<TypeConfig>) -> io::Result<()> {
        let Some(last) = entries.last().map(|entry| entry.log_id) else {
            done.io_completed(Ok(()));
            return Ok(());
        };
        let files = self.uses_files().then(|| self.files.clone());
        let committed_below = self.state.lock().committed_below;
        failpoint::point("log.before_append");
        match &files {
            Some(files) => {
                files.append(entries.iter().map(|entry| Record { entry: entry.clone(), committed_below }))?
            }
            None => self.engine.write(rows::append(&entries, committed_below)?)?,
        }
        failpoint::point("log.after_append");
        {
            let mut state = self.state.lock();
            state.last = Some(last);
            if files.is_none() {
                state.rows_end = last.index() + 1;
            }
            for entry in entries {
                if matches!(entry.payload, Payload::Membership(_)) {
                    state.last_membership_index = entry.index();
                }
                let size = codec::entry_bytes(&entry);
                state.growth.record_append(entry.index(), size as u64);
                state.cache.push(entry, size);
            }
        }
        self.wal.sync_append(last.index(), files, done)
    }

    /// Removes the entries after `keep`, durably: the state may be flushed at any time, and must never be found beside
    /// entries that contradict it.
    pub(super) async fn truncate(&self, keep: Option<LogId>) -> io::Result<()> {
        let from = index_after(keep);
        // Lower `synced.mark` before deleting the entries. That is safe here, because no append is in flight.
        self.wal.barrier().await?;
        self.wal.lower_mark(from.saturating_sub(1))?;
        failpoint::point("log.mark_lowered");
        let rows_end = self.forget_after(keep);
        let files = self.files.clone();
        blocking(move || files.truncate(from)).await?;
        if from < rows_end {
            self.engine.write(rows::truncate(from..=rows_end - 1))?;
            self.wal.barrier().await?;
        }
        failpoint::point("log.truncated");
        Ok(())
    }

    /// Returns where the rows ended.
    fn forget_after(&self, keep: Option<LogId>) -> u64 {
        let mut state = self.state.lock();
        match keep {
            Some(keep) => state.cache.truncate_after(keep.index()),
            None => state.cache.clear(),
        }
        // Truncating after the end of the log, or below the purge point, changes nothing.
        state.last = keep.min(state.last).max(state.purged);
        let rows_end = state.rows_end;
        state.rows_end = rows_end.min(index_after(keep));
        rows_end
    }

    /// Moves the start of the log. The state must be flushed up to `log_id`. [`Self::reclaim`] frees the space later.
    pub fn purge_to(&self, log_id: LogId) -> io::Result<()> {
        let mut batch = Batch::default();
        let ends_rows = (1..=log_id.index() + 1).contains(&self.state.lock().rows_end);
        // Otherwise the rows stay until whole SST files can be dropped. Tombstones would make compaction rewrite all
        // retained entries.
        if ends_rows {
            batch.clear_all(Space::LOG);
        }
        mark_purged(&mut batch, log_id)?;
        self.engine.write(batch)?;
        failpoint::point("log.purged");
        let mut state = self.state.lock();
        if ends_rows {
            state.rows_end = 0;
        }
        state.cache.purge(log_id.index());
        state.growth.record_purge(log_id.index());
        state.purged = Some(log_id);
        state.last = state.last.max(Some(log_id));
        Ok(())
    }

    /// Removes the files after a purge of all entries, because the next entry need not follow theirs.
    pub(super) async fn clear_files(&self) -> io::Result<()> {
        self.wal.barrier().await?;
        let files = self.files.clone();
        blocking(move || files.clear()).await
    }

    /// Frees the disk space of purged entries.
    pub fn reclaim(&self) -> io::Result<()> {
        let Some(purged) = self.purged() else { return Ok(()) };
        // This also makes the purge point durable.
        self.engine.reclaim(Space::LOG, &log_key(0), &log_key(purged.index()))?;
        self.files.remove_below(purged.index() + 1)
    }

    /// Returns the entries of `start..end` that the log still has, but fewer if they are large.
    pub fn entries(&self, start: u64, end: u64) -> io::Result<Vec<LogEntry>> {
        self.read(start, end, READ_BYTES_MAX)
    }

    /// Returns the entries of `start..end` in order, up to `bytes_max` bytes but at least one if there is one.
    pub(super) fn read(&self, start: u64, end: u64, bytes_max: usize) -> io::Result<Vec<LogEntry>> {
        // Purged entries may still be stored.
        let mut next = start.max(index_after(self.purged()));
        let mut entries: Vec<LogEntry> = Vec::new();
        let mut bytes = 0;
        while next < end {
            let chunk = self.read_chunk(next..end, bytes_max.saturating_sub(bytes))?;
            if chunk.is_empty() {
                break;
            }
            for entry in chunk {
                bytes += codec::entry_bytes(&entry);
                if !entries.is_empty() && bytes > bytes_max {
                    return Ok(entries);
                }
                if !entries.is_empty() && entry.index() != next {
                    return self.on_gap(entries, entry.index());
                }
                next = entry.index() + 1;
                entries.push(entry);
            }
        }
        Ok(entries)
    }

    /// A gap is corruption, unless a purge has overtaken the read.
    fn on_gap(&self, before: Vec<LogEntry>, found: u64) -> io::Result<Vec<LogEntry>> {
        if found <= index_after(self.purged()) {
            return Ok(before);
        }
        let last = before.last().map_or(0, RaftEntry::index);
        Err(corrupt(format!("Raft log entries between {last} and {found} are missing")))
    }

    /// Returns the first entries of `range` from one place: the cache, the rows or a file.
    fn read_chunk(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<LogEntry>> {
        let rows_end = {
            let state = self.state.lock();
            if let Some(entries) = state.cache.range(range.start, range.end, bytes_max) {
                return Ok(entries);
            }
            state.rows_end
        };
        if range.start < rows_end {
            return rows::read(self.engine.as_ref(), range, bytes_max);
        }
        let Some(stored) = self.files.range().filter(|stored| range.start < stored.end) else { return Ok(Vec::new()) };
        let start = range.start.max(stored.start);
        let records = run_blocking(|| self.files.read(start..range.end, bytes_max))?;
        Ok(records.into_iter().map(|record| record.entry).collect())
    }
}
