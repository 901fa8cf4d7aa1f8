//! Reads past changes in bounded pieces, off the async threads.

use std::io;
use std::sync::Arc;

use roost_core::cluster::replica::Replica;
use roost_core::state::keyspace::{self, KeysChanged, KeyspaceError, QueryError};
use tokio::sync::Semaphore;

use super::selector::Selector;

/// A piece of history.
pub struct Chunk {
    pub changes: Vec<Arc<KeysChanged>>,
    /// The revision to continue from. Every earlier change is in this piece or a previous one.
    pub next: i64,
    /// The newest revision at the time of the read. This piece is the last one if `next` is greater.
    pub current: i64,
}

/// Why no piece was returned.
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
    pub selector: Selector,
    pub from: i64,
    pub with_prev: bool,
    pub max_bytes: usize,
}

pub async fn read(
    replica: &Arc<dyn Replica>,
    reads: &Arc<Semaphore>,
    wanted: HistoryRange,
) -> Result<Chunk, HistoryError> {
    // The semaphore is never closed.
    let permit = reads.clone().acquire_owned().await.map_err(io::Error::other)?;
    let replica = replica.clone();
    let work = move || {
        let _permit = permit;
        read_now(replica.as_ref(), &wanted)
    };
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}

fn read_now(replica: &dyn Replica, wanted: &HistoryRange) -> Result<Chunk, HistoryError> {
    let HistoryRange { selector, from, with_prev, max_bytes } = wanted;
    let view = replica.view()?;
    let revisions = keyspace::revisions(view.as_ref())?;
    // etcd uses -1 if nothing was ever compacted.
    let begin = if revisions.compacted == 0 { -1 } else { revisions.compacted };
    if *from < begin {
        return Err(HistoryError::Compacted(begin));
    }
    let (from, current) = ((*from).max(1), revisions.current);
    let mut changes = Vec::new();
    if from > current {
        return Ok(Chunk { changes, next: from, current });
    }
    let mut keep = |revision, events| changes.push(Arc::new(KeysChanged { revision, events: Some(events) }));
    let (key, end) = (selector.key(), selector.range_end());
    match keyspace::changes(view.as_ref(), key, end, from, *with_prev, *max_bytes, &mut keep) {
        Ok(next) => Ok(Chunk { changes, next, current }),
        Err(QueryError::Refused(KeyspaceError::Compacted)) => Err(HistoryError::Compacted(begin)),
        Err(QueryError::Refused(refused)) => Err(HistoryError::Failed(io::Error::other(refused))),
        Err(QueryError::Storage(error)) => Err(HistoryError::Failed(error)),
    }
}
