//! Handlers for the `LogTail` and `StateHash` admin RPCs, which expose the Raft log and the hash of the applied state.

use std::sync::Arc;
use std::time::Duration;
use std::time::Instant;

use roost_state_machine::pb::admin::{
    HashPoint, LogEntry, LogTailRequest, NodeStatus, StateHashRequest, StateHashResponse,
};
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::time::sleep;
use tonic::Status;

use super::{AdminError, AdminNode};
use crate::limits;

/// Number of entries that `log tail` reads at once.
const LOG_TAIL_BATCH: usize = 256;
/// Interval at which a tail in follow mode polls for new entries.
const LOG_TAIL_POLL_INTERVAL: Duration = Duration::from_millis(100);

type EntrySender = mpsc::Sender<Result<LogEntry, Status>>;

/// Starts streaming entries, up to the last committed one or, in follow mode, until the caller disconnects.
pub fn tail(
    node: Arc<dyn AdminNode>,
    request: LogTailRequest,
    permit: OwnedSemaphorePermit,
) -> Result<mpsc::Receiver<Result<LogEntry, Status>>, AdminError> {
    let from = start_index(&node.status()?, &request)?;
    let (tx, rx) = mpsc::channel(LOG_TAIL_BATCH);
    tokio::spawn(async move {
        let _permit = permit;
        if let Err(error) = send_entries(node.as_ref(), from, request.follow, &tx).await {
            // A caller that has disconnected does not need the error.
            let _ = tx.send(Err(error.into())).await;
        }
    });
    Ok(rx)
}

fn start_index(status: &NodeStatus, request: &LogTailRequest) -> Result<u64, AdminError> {
    let first = status.first_log_index;
    match request.from_index {
        Some(from) if from < first && from > 0 => Err(AdminError::NotFound(format!(
            "the Raft log begins at {first}; earlier entries are only in the snapshot"
        ))),
        Some(from) => Ok(from.max(first)),
        None => Ok((status.committed_index + 1).saturating_sub(u64::from(request.last)).max(first)),
    }
}

async fn send_entries(node: &dyn AdminNode, mut from: u64, follow: bool, tx: &EntrySender) -> Result<(), AdminError> {
    // Without `follow`, stop at the current commit index, even if more entries are committed meanwhile.
    let end = if follow { u64::MAX } else { node.status()?.committed_index };
    while from <= end {
        let batch = node.entries(from, LOG_TAIL_BATCH).await?;
        let exhausted = batch.is_empty();
        for entry in batch.into_iter().take_while(|entry| entry.index <= end) {
            from = entry.index + 1;
            if tx.send(Ok(entry)).await.is_err() {
                return Ok(());
            }
        }
        if exhausted && !follow {
            return Ok(());
        }
        if exhausted {
            tokio::select! {
                () = sleep(LOG_TAIL_POLL_INTERVAL) => {}
                () = tx.closed() => return Ok(()),
            }
            if from < node.status()?.first_log_index {
                return Err(AdminError::NotFound(format!("the Raft log was truncated past {from}; call again")));
            }
        }
    }
    Ok(())
}

/// Returns the state hash once `min_index` has been applied.
pub async fn state_hash(
    node: &dyn AdminNode,
    request: StateHashRequest,
    deadline: Instant,
) -> Result<StateHashResponse, AdminError> {
    loop {
        let status = node.status()?;
        if status.state_hash_index >= request.min_index {
            let now = HashPoint { index: status.state_hash_index, hash: status.state_hash };
            return Ok(StateHashResponse { node_id: status.node_id, now: Some(now), recent: node.recent_hashes() });
        }
        if Instant::now() >= deadline {
            let applied = status.state_hash_index;
            let target = request.min_index;
            return Err(AdminError::Lagging(format!(
                "node {} has applied {applied}, not yet {target}",
                status.node_id
            )));
        }
        sleep(limits::ADMIN_POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tail_starts_where_it_was_asked_to_or_as_early_as_it_can() {
        let status = NodeStatus { first_log_index: 11, committed_index: 30, ..Default::default() };
        let from = |from_index, last| start_index(&status, &LogTailRequest { from_index, last, follow: false });
        assert_eq!(from(None, 5), Ok(26));
        assert_eq!(from(None, 100), Ok(11));
        assert_eq!(from(None, 0), Ok(31));
        assert_eq!(from(Some(0), 0), Ok(11));
        assert_eq!(from(Some(12), 0), Ok(12));
        assert!(matches!(from(Some(10), 0), Err(AdminError::NotFound(_))));
    }
}
