//! Implements `RaftLogStorage`. Appends are written unsynced and complete with the group commit of RocksDB's WAL. Other
//! writes rely on that WAL's ordering. Only a vote waits for its sync, because it must be durable before it is sent.
//! The file `synced.mark` records how far the log was synced, so that lost writes are detected at startup.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, ControlFlow, RangeBounds};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt, stream};
use openraft::OptionalSend;
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use parking_lot::Mutex;

use super::cache::LogCache;
use super::growth::LogGrowth;
use crate::codec::{self, corrupt, log_key};
use crate::failpoint;
use crate::kv::{Batch, KeyRange, Read, Space};
use crate::record::{self, StableFormat};
use crate::storage::engine::Engine;
use crate::storage::wal::{SyncedPosition, WalSyncer};
use crate::types::{LogEntry, LogId, TypeConfig, Vote};

const VOTE_KEY: &[u8] = b"vote";
const LEASE_KEY: &[u8] = b"lease-ms";
const PURGED_KEY: &[u8] = b"purged";
/// Encoded bytes that one read returns for replication or apply. Far below the peers' message limit.
const READ_BYTES_MAX: usize = 2 << 20;
/// Up to this many entries are truncated one by one, because a range tombstone would slow every later scan of the tail.
const POINT_DELETES_MAX: u64 = 4096;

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

struct State {
    vote: Option<Vote>,
    last: Option<LogId>,
    purged: Option<LogId>,
    cache: LogCache,
    growth: LogGrowth,
}

/// The log. Clones share it.
#[derive(Clone)]
pub struct LogStore {
    engine: Arc<dyn Engine>,
    wal: WalSyncer,
    state: Arc<Mutex<State>>,
}

/// A reader of the log for apply and replication tasks.
pub type LogReader = LogStore;

fn read_meta<T: StableFormat>(engine: &dyn Read, key: &[u8]) -> io::Result<Option<T>> {
    engine.get(Space::META, key)?.map(|bytes| record::decode(&bytes)).transpose()
}

fn read_last(engine: &dyn Read) -> io::Result<Option<LogId>> {
    let mut newest = None;
    engine.scan(Space::LOG, KeyRange::ALL, true, &mut |_, value| {
        newest = Some(codec::decode_entry(Bytes::copy_from_slice(value))?.log_id);
        Ok(ControlFlow::Break(()))
    })?;
    Ok(newest.max(read_meta(engine, PURGED_KEY)?))
}

/// Records in `batch` that the log begins after `log_id`.
pub(crate) fn mark_purged(batch: &mut Batch, log_id: LogId) -> io::Result<()> {
    batch.put(Space::META, PURGED_KEY, record::encode(&log_id)?);
    Ok(())
}

impl LogStore {
    /// Like [`Self::is_pristine`], for a log that is not open yet.
    pub(crate) fn is_empty(engine: &dyn Read) -> io::Result<bool> {
        Ok(read_meta::<Vote>(engine, VOTE_KEY)?.is_none() && read_last(engine)?.is_none())
    }

    /// Opens the log. Fails if the log is shorter than what was durable before.
    pub fn open(engine: Arc<dyn Engine>, wal: WalSyncer) -> Result<Self, LogOpenError> {
        let vote: Option<Vote> = read_meta(engine.as_ref(), VOTE_KEY)?;
        let purged: Option<LogId> = read_meta(engine.as_ref(), PURGED_KEY)?;
        let last = read_last(engine.as_ref())?;
        let found_index = last.map_or(0, |id| id.index());
        let found_term = vote.map_or(0, |vote| vote.leader_id().term);
        let synced = wal.synced();
        if wal.mark_was_missing() && (vote.is_some() || last.is_some()) {
            return Err(LogOpenError::NoMark);
        }
        if found_index < synced.index || found_term < synced.vote_term {
            return Err(LogOpenError::Lost { found_index, found_term, synced });
        }
        let growth = LogGrowth::new(found_index, engine.size(Space::LOG));
        let state = State { vote, last, purged, cache: LogCache::default(), growth };
        Ok(LogStore { engine, wal, state: Arc::new(Mutex::new(state)) })
    }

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

    /// Leaves the rows in place until whole SST files can be dropped. Tombstones would make compaction rewrite all
    /// retained entries.
    pub fn purge_to(&self, log_id: LogId) -> io::Result<()> {
        let mut batch = Batch::default();
        if self.state.lock().last.is_none_or(|last| last.index() <= log_id.index()) {
            // An installed snapshot may belong to another history than the entries, so none of them is kept.
            batch.clear_all(Space::LOG);
        }
        mark_purged(&mut batch, log_id)?;
        self.engine.write(batch)?;
        failpoint::point("log.purged");
        let mut state = self.state.lock();
        state.cache.purge(log_id.index());
        state.growth.record_purge(log_id.index());
        state.purged = Some(log_id);
        state.last = state.last.max(Some(log_id));
        Ok(())
    }

    /// Frees the disk space of purged entries.
    pub fn reclaim(&self) -> io::Result<()> {
        let purged = self.state.lock().purged;
        match purged {
            Some(purged) => self.engine.reclaim(Space::LOG, &log_key(0), &log_key(purged.index())),
            None => Ok(()),
        }
    }

    /// Returns the entries of `start..end` that the log still has, but fewer if they are large.
    pub fn entries(&self, start: u64, end: u64) -> io::Result<Vec<LogEntry>> {
        self.read(start, end, READ_BYTES_MAX)
    }

    /// Returns the entries of `start..end` in order, up to `bytes_max` bytes but at least one if there is one.
    fn read(&self, start: u64, end: u64, bytes_max: usize) -> io::Result<Vec<LogEntry>> {
        let start = {
            let state = self.state.lock();
            // Rows of purged entries may still exist.
            let start = start.max(state.purged.map_or(0, |id| id.index() + 1));
            if start >= end {
                return Ok(Vec::new());
            }
            if let Some(entries) = state.cache.range(start, end, bytes_max) {
                return Ok(entries);
            }
            start
        };
        let mut entries: Vec<LogEntry> = Vec::new();
        let mut bytes = 0;
        self.engine.scan(Space::LOG, KeyRange::new(&log_key(start), &log_key(end)), false, &mut |_, value| {
            if bytes > 0 && bytes + value.len() > bytes_max {
                return Ok(ControlFlow::Break(()));
            }
            bytes += value.len();
            let entry = codec::decode_entry(Bytes::copy_from_slice(value))?;
            if let Some(last) = entries.last()
                && last.index() + 1 != entry.index()
            {
                return Err(corrupt(format!(
                    "Raft log entries between {} and {} are missing",
                    last.index(),
                    entry.index()
                )));
            }
            entries.push(entry);
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(entries)
    }
}

fn half_open(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(index) => *index,
        Bound::Excluded(index) => index.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(index) => index.saturating_add(1),
        Bound::Excluded(index) => *index,
        Bound::Unbounded => u64::MAX,
    };
    (start, end)
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn entries_stream<RB>(&mut self, range: RB) -> impl Stream<Item = io::Result<LogEntry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (start, end) = half_open(&range);
        let log = self.clone();
        // openraft expects the existing entries, even if it requests more. For apply it requests only committed ones.
        let end = end.min(log.state.lock().last.map_or(0, |id| id.index() + 1));
        // A restart may have a million entries to apply, so they are read while they are applied.
        let chunks = stream::unfold(Some(start), move |next| {
            let log = log.clone();
            async move {
                let start = next.filter(|start| *start < end)?;
                match log.read(start, end, READ_BYTES_MAX) {
                    Err(error) => Some((vec![Err(error)], None)),
                    Ok(entries) => match (entries.first(), entries.last()) {
                        (Some(first), Some(last)) if first.index() == start => {
                            let next = last.index() + 1;
                            Some((entries.into_iter().map(Ok).collect(), Some(next)))
                        }
                        _ => Some((vec![Err(corrupt(format!("Raft log entry {start} is missing")))], None)),
                    },
                }
            }
        });
        chunks.flat_map(stream::iter).boxed()
    }

    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<LogEntry>> {
        let (start, end) = half_open(&range);
        self.read(start, end, usize::MAX)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.state.lock().vote)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<LogEntry>> {
        let entries = self.read(start, end, READ_BYTES_MAX)?;
        // openraft purges without waiting for the replication tasks that it has closed. An error would stop the node.
        if self.state.lock().purged.is_some_and(|purged| start <= purged.index()) {
            return Ok(Vec::new());
        }
        match entries.first() {
            Some(first) if first.index() != start => Err(corrupt(format!("Raft log entry {start} is missing"))),
            _ => Ok(entries),
        }
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = LogReader;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let state = self.state.lock();
        Ok(LogState { last_purged_log_id: state.purged, last_log_id: state.last })
    }

    async fn get_log_reader(&mut self) -> LogReader {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let mut batch = Batch::default();
        batch.put(Space::META, VOTE_KEY, record::encode(vote)?);
        self.engine.write(batch)?;
        failpoint::point("log.vote_written");
        self.wal.sync_vote(vote.leader_id().term).await?;
        self.state.lock().vote = Some(*vote);
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut batch = Batch::default();
        let mut appended = Vec::new();
        for entry in entries {
            let bytes = codec::encode_entry(&entry)?;
            appended.push((entry, bytes.len()));
            batch.ops.push((Space::LOG, log_key(appended.last().map_or(0, |(e, _)| e.index())).to_vec(), Some(bytes)));
        }
        let Some(last) = appended.last().map(|(entry, _)| entry.log_id) else {
            callback.io_completed(Ok(()));
            return Ok(());
        };
        failpoint::point("log.before_append");
        self.engine.write(batch)?;
        failpoint::point("log.after_append");
        {
            let mut state = self.state.lock();
            state.last = Some(last);
            for (entry, size) in appended {
                state.growth.record_append(entry.index(), size as u64);
                state.cache.push(entry, size);
            }
        }
        self.wal.sync_append(last.index(), callback)
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> io::Result<()> {
        let keep = last_log_id.map(|id| id.index());
        let first = keep.map_or(0, |index| index + 1);
        // Lower `synced.mark` before deleting the entries. That is safe here, because no append is in flight.
        self.wal.barrier().await?;
        self.wal.lower_mark(keep.unwrap_or(0))?;
        failpoint::point("log.mark_lowered");
        let last = self.state.lock().last.map_or(0, |id| id.index());
        let mut batch = Batch::default();
        if last.saturating_sub(first) < POINT_DELETES_MAX {
            for index in first..=last {
                batch.delete(Space::LOG, log_key(index));
            }
        } else {
            batch.delete_range(Space::LOG, log_key(first), log_key(u64::MAX));
        }
        self.engine.write(batch)?;
        failpoint::point("log.truncated");
        let mut state = self.state.lock();
        match keep {
            Some(index) => state.cache.truncate_after(index),
            None => state.cache.clear(),
        }
        // Truncating after the end of the log, or below the purge point, changes nothing.
        state.last = last_log_id.min(state.last).max(state.purged);
        Ok(())
    }

    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        self.purge_to(log_id)
    }
}
