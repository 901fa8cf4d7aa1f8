//! Reads MVCC history for watchers in bounded chunks, on blocking threads.

use std::io;
use std::sync::Arc;

use roost_cluster::raft_node::RaftNode;
use roost_state_machine::state::keyspace::{self, KeysChanged, KeyspaceError, MvccError};
use tokio::sync::Semaphore;

use super::selector::KeySelector;

pub struct HistoryChunk {
    pub changes: Vec<Arc<KeysChanged>>,
    /// The revision to continue from. Every earlier change is in this chunk or a previous one.
    pub next: i64,
    /// The newest revision at the time of the read. This is the last chunk if `next` is greater.
    pub current: i64,
}

#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    /// History begins at this revision, which is -1 if nothing was ever compacted.
    #[error("history begins at revision {0}")]
    Compacted(i64),
    #[error(transparent)]
    Failed(#[from] io::Error),
}

/// The part of history to read.
pub struct HistoryRange {
    pub selector: KeySelector,
    pub from: i64,
    pub with_prev: bool,
    pub max_bytes: usize,
}

pub async fn read(
    raft: &Arc<dyn RaftNode>,
    permits: &Arc<Semaphore>,
    range: HistoryRange,
) -> Result<HistoryChunk, HistoryError> {
    // The semaphore is never closed.
    let permit = permits.clone().acquire_owned().await.map_err(io::Error::other)?;
    let raft = raft.clone();
    let work = move || {
        let _permit = permit;
        read_blocking(raft.as_ref(), &range)
    };
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}

fn read_blocking(raft: &dyn RaftNode, range: &HistoryRange) -> Result<HistoryChunk, HistoryError> {
    let HistoryRange { selector, from, with_prev, max_bytes } = range;
    let view = raft.view()?;
    let revisions = keyspace::revisions(view.as_ref())?;
    // etcd uses -1 if nothing was ever compacted.
    let oldest = if revisions.compacted == 0 { -1 } else { revisions.compacted };
    if *from < oldest {
        return Err(HistoryError::Compacted(oldest));
    }
    let from = (*from).max(1);
    let current = revisions.current;
    let mut changes = Vec::new();
    if from > current {
        return Ok(HistoryChunk { changes, next: from, current });
    }
    let mut collect = |revision, events| changes.push(Arc::new(KeysChanged { revision, events: Some(events) }));
    let key = selector.key();
    let end = selector.range_end();
    match keyspace::changes(view.as_ref(), key, end, from, *with_prev, *max_bytes, &mut collect) {
        Ok(next) => Ok(HistoryChunk { changes, next, current }),
        Err(MvccError::Rejected(KeyspaceError::Compacted)) => Err(HistoryError::Compacted(oldest)),
        Err(MvccError::Rejected(error)) => Err(HistoryError::Failed(io::Error::other(error))),
        Err(MvccError::Storage(error)) => Err(HistoryError::Failed(error)),
    }
}
