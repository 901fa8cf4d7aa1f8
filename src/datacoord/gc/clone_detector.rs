//! Detects a clone: a cluster running on a copy of this cluster's disks, or this cluster before a disk rollback. A
//! clone has the same identity, so it writes the same markers (heartbeat files) in the object store and at
//! `backup.url`.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use roost_cluster::call_error::CallError;
use roost_cluster::leader::Leader;
use roost_state_machine::state::cluster::backup::{self, RequestBackup};
use roost_state_machine::state::data::garbage::{HOLD_CLONED, HoldGc};
use serde::{Deserialize, Serialize};

use super::marker::MarkerHeartbeat;

/// How long a read barrier may wait for a quorum.
const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// A new leader may see two writes by its predecessor: the existing marker, and one write still in flight.
const PREDECESSOR_WRITES_MAX: usize = 2;

/// Identifies the leader that wrote a marker.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub struct MarkerWriter {
    /// Random for each term.
    token: u64,
    /// A Raft log index that the leader had reached. No earlier leader has reached a higher one.
    index: u64,
}

/// Tracks who writes one marker during one term.
pub struct CloneDetector {
    /// This leader's token and index at the start of its term.
    initial: MarkerWriter,
    /// The highest index that this leader is known to have reached.
    max_index: u64,
    /// The token of the last other writer.
    other_token: u64,
    /// The distinct write times seen for `other_token`, capped at one more than a predecessor could produce.
    other_write_times: BTreeSet<u64>,
}

impl CloneDetector {
    pub async fn start(leader: &Leader) -> Result<Self, CallError> {
        Ok(CloneDetector::new(MarkerWriter { token: rand::random(), index: read_index(leader).await? }))
    }

    fn new(initial: MarkerWriter) -> Self {
        CloneDetector { initial, max_index: initial.index, other_token: 0, other_write_times: BTreeSet::new() }
    }

    /// Returns the writer identity to put in the next marker.
    pub async fn next_writer_identity(&mut self, leader: &Leader) -> MarkerWriter {
        // Ignore the index if this node was deposed, because it would be the successor's.
        let index = read_index(leader).await.ok().filter(|_| leader.raft().leadership().borrow().is_self);
        self.advance(index)
    }

    /// Never lowers the index: after a disk rollback, only the marker's higher index reveals that history was lost.
    fn advance(&mut self, index: Option<u64>) -> MarkerWriter {
        self.max_index = self.max_index.max(index.unwrap_or(0));
        MarkerWriter { index: self.max_index, ..self.initial }
    }

    /// Returns whether a clone last wrote this cluster's marker, and if so puts GC on hold. Must be called before
    /// renewing the marker, which overwrites the evidence.
    pub async fn detect(&mut self, leader: &Leader, marker: &[u8]) -> Result<bool, CallError> {
        let is_clone = MarkerHeartbeat::decode(marker).is_some_and(|last| self.is_clone(last.writer, last.written_ms));
        if is_clone && !leader.view()?.garbage().has_clone()? {
            hold_gc(leader).await?;
        }
        Ok(is_clone)
    }

    /// A clone with a shorter Raft log looks like a predecessor, except that it keeps writing.
    fn is_clone(&mut self, writer: MarkerWriter, written_ms: u64) -> bool {
        if writer.token == self.initial.token {
            return false;
        }
        if self.other_token != writer.token {
            self.other_token = writer.token;
            self.other_write_times.clear();
        }
        let times = &mut self.other_write_times;
        if times.len() <= PREDECESSOR_WRITES_MAX {
            times.insert(written_ms);
        }
        writer.index > self.initial.index || times.len() > PREDECESSOR_WRITES_MAX
    }
}

async fn read_index(leader: &Leader) -> Result<u64, CallError> {
    Ok(leader.raft().read_barrier(Instant::now() + READ_TIMEOUT).await?)
}

async fn hold_gc(leader: &Leader) -> Result<(), CallError> {
    tracing::warn!(reason = HOLD_CLONED, "garbage collection is held back");
    let has_series = || Ok::<_, CallError>(!backup::registry(leader.view()?.as_ref())?.series.is_empty());
    let had_series = has_series()?;
    leader.propose(HoldGc { reason: HOLD_CLONED.to_owned() }).await?;
    // The clone may delete the existing backups, so start a new backup series, which has its own marker.
    if had_series && !has_series()? {
        leader.propose(RequestBackup).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clone_has_a_longer_raft_log_or_keeps_writing() {
        let mut detector = CloneDetector::new(MarkerWriter { token: 1, index: 100 });
        let mut is_clone = |token, index, written_ms| detector.is_clone(MarkerWriter { token, index }, written_ms);
        assert!(!is_clone(1, 200, 0));
        assert!(is_clone(2, 101, 0));
        assert_eq!([10, 10, 20, 30].map(|written_ms| is_clone(3, 50, written_ms)), [false, false, false, true]);
    }

    #[test]
    fn a_failed_read_does_not_hide_the_later_history() {
        let mut later = CloneDetector::new(MarkerWriter { token: 1, index: 100 });
        later.advance(Some(200));
        let mut rolled_back = CloneDetector::new(MarkerWriter { token: 2, index: 100 });
        assert!(rolled_back.is_clone(later.advance(None), 0));
    }
}
