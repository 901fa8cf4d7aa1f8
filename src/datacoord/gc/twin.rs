//! Notices a twin: a cluster that runs on a copy of this one's disks, or the history that a rollback has left behind.
//! It has the same identity, so it writes the same markers, in the object store and at `backup.url`.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use roost_core::cluster::call_error::CallError;
use roost_core::cluster::leader::Leader;
use roost_core::state::backup::{self, BackupCommand};
use roost_core::state::garbage::TWIN;
use roost_core::state::{Command, GarbageCommand};
use serde::{Deserialize, Serialize};

use super::collector::propose;
use super::marker::Heartbeat;

/// How long a read may wait for a majority.
const READ_WAIT: Duration = Duration::from_secs(2);
/// A predecessor has made the write that a leader finds, and may have one more under way.
const PREDECESSOR_WRITES_MAX: usize = 2;

/// Tells the leaders that write one marker apart.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub struct MarkerWriter {
    /// Random for each term.
    token: u64,
    /// An index of the log that the leader had reached. No earlier leader has reached a later one.
    index: u64,
}

/// Follows the writers of one marker for one term.
pub struct TwinWatch {
    /// This leader at the beginning of its term.
    first: MarkerWriter,
    /// The highest index that this leader is known to have reached.
    reached: u64,
    /// The token of the last other writer, and the times of its first writes.
    other: (u64, BTreeSet<u64>),
}

impl TwinWatch {
    pub async fn begin(leader: &Leader) -> Result<Self, CallError> {
        Ok(TwinWatch::new(MarkerWriter { token: rand::random(), index: reached_index(leader).await? }))
    }

    fn new(first: MarkerWriter) -> Self {
        TwinWatch { first, reached: first.index, other: Default::default() }
    }

    /// Returns what a marker says of this leader now.
    pub async fn writer(&mut self, leader: &Leader) -> MarkerWriter {
        // A deposed leader would learn the index of its successor.
        let index = reached_index(leader).await.ok().filter(|_| leader.replica().leadership().borrow().is_self);
        self.advance(index)
    }

    /// The index never falls: the last marker of a term is all that a rolled-back cluster learns of its later history.
    fn advance(&mut self, index: Option<u64>) -> MarkerWriter {
        self.reached = self.reached.max(index.unwrap_or(0));
        MarkerWriter { index: self.reached, ..self.first }
    }

    /// Returns whether the own marker was last written by a twin, and holds deletions back if so. It must precede the
    /// renewal, which erases what the twin has written.
    pub async fn notice(&mut self, leader: &Leader, marker: &[u8]) -> Result<bool, CallError> {
        let is_twin = Heartbeat::decode(marker).is_some_and(|last| self.is_twin(last.writer, last.written_ms));
        if is_twin && !leader.view()?.garbage().has_twin()? {
            hold(leader).await?;
        }
        Ok(is_twin)
    }

    /// A twin with a shorter log looks like a predecessor, except that it goes on writing.
    fn is_twin(&mut self, writer: MarkerWriter, written_ms: u64) -> bool {
        if writer.token == self.first.token {
            return false;
        }
        if self.other.0 != writer.token {
            self.other = (writer.token, BTreeSet::new());
        }
        let times = &mut self.other.1;
        if times.len() <= PREDECESSOR_WRITES_MAX {
            times.insert(written_ms);
        }
        writer.index > self.first.index || times.len() > PREDECESSOR_WRITES_MAX
    }
}

async fn reached_index(leader: &Leader) -> Result<u64, CallError> {
    Ok(leader.replica().read_barrier(Instant::now() + READ_WAIT).await?)
}

async fn hold(leader: &Leader) -> Result<(), CallError> {
    tracing::warn!(reason = TWIN, "garbage collection is held back");
    let has_series = || Ok::<_, CallError>(!backup::book(leader.view()?.as_ref())?.series.is_empty());
    let had_series = has_series()?;
    propose(leader, GarbageCommand::Hold { reason: TWIN.to_owned() }).await?;
    // The twin may remove the backups so far. A new series also has a marker of its own.
    if had_series && !has_series()? {
        leader.propose(Command::Backup(BackupCommand::Ask)).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_twin_has_a_longer_log_or_goes_on_writing() {
        let mut watch = TwinWatch::new(MarkerWriter { token: 1, index: 100 });
        let mut sees = |token, index, written_ms| watch.is_twin(MarkerWriter { token, index }, written_ms);
        assert!(!sees(1, 200, 0));
        assert!(sees(2, 101, 0));
        assert_eq!([10, 10, 20, 30].map(|written_ms| sees(3, 50, written_ms)), [false, false, false, true]);
    }

    #[test]
    fn a_failed_read_does_not_hide_the_later_history() {
        let mut later = TwinWatch::new(MarkerWriter { token: 1, index: 100 });
        later.advance(Some(200));
        let mut rolled_back = TwinWatch::new(MarkerWriter { token: 2, index: 100 });
        assert!(rolled_back.is_twin(later.advance(None), 0));
    }
}
