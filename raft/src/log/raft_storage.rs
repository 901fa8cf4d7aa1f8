//! The log as openraft drives it: `RaftLogReader` and `RaftLogStorage`.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};

use futures::{Stream, StreamExt, stream};
use openraft::OptionalSend;
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};

use super::store::{LogReader, LogStore, READ_BYTES_MAX, index_after};
use crate::codec::corrupt;
use crate::types::{LogEntry, LogId, TypeConfig, Vote};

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
        let end = end.min(index_after(log.last()));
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
        Ok(self.vote())
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<LogEntry>> {
        let entries = self.read(start, end, READ_BYTES_MAX)?;
        // openraft purges without waiting for the replication tasks that it has closed. An error would stop the node.
        if self.purged().is_some_and(|purged| start <= purged.index()) {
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
        self.store_vote(vote).await
    }

    /// The next append stores it. A start replays the log up to it, because the state may be much older.
    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.state.lock().committed_below = index_after(committed);
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        self.committed()
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        self.append_entries(entries.into_iter().collect(), callback)
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> io::Result<()> {
        self.truncate(last_log_id).await
    }

    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        let is_emptied = index_after(self.last()) <= log_id.index() + 1;
        self.purge_to(log_id)?;
        if is_emptied { self.clear_files().await } else { Ok(()) }
    }
}
