//! Notices a twin: a cluster that runs on a copy of this one's disks, or the history that a rollback has left behind.
//! It has the same identity, so it writes the same markers, in the object store and at `backup.url`.

use std::time::{Duration, Instant};

use roost_core::cluster::call_error::CallError;
use roost_core::cluster::leader::Leader;
use roost_core::state::GarbageCommand;
use roost_core::state::garbage::TWIN;
use serde::{Deserialize, Serialize};

use super::collector::propose;
use super::marker::Heartbeat;

/// How long a read may wait for a majority.
const READ_WAIT: Duration = Duration::from_secs(2);

/// Tells the leaders that write one marker apart.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct MarkerWriter {
    /// Random for each term.
    token: u64,
    /// An index of the log that the leader had reached. No earlier leader has reached a later one.
    index: u64,
}

impl MarkerWriter {
    /// Returns the writer for the rest of this term.
    pub async fn begin(leader: &Leader) -> Result<Self, CallError> {
        let index = leader.replica().read_barrier(Instant::now() + READ_WAIT).await?;
        Ok(MarkerWriter { token: rand::random(), index })
    }

    /// Returns what a marker says of this writer now.
    pub async fn advanced(self, leader: &Leader) -> Self {
        // A deposed leader would learn the index of its successor.
        let later = MarkerWriter::begin(leader).await.ok().filter(|_| leader.replica().leadership().borrow().is_self);
        MarkerWriter { token: self.token, ..later.unwrap_or(self) }
    }

    /// Returns whether the own marker was last written by a twin, and holds deletions back if so. It must precede the
    /// renewal, which erases what the twin has written.
    pub async fn notice_twin(self, leader: &Leader, marker: &[u8]) -> Result<bool, CallError> {
        let last = Heartbeat::decode(marker).map(|heartbeat| heartbeat.writer);
        let is_twin = last.is_some_and(|last| last.token != self.token && last.index > self.index);
        if is_twin && !leader.view()?.garbage().has_twin()? {
            tracing::warn!(reason = TWIN, "garbage collection is held back");
            propose(leader, GarbageCommand::Hold { reason: TWIN.to_owned() }).await?;
        }
        Ok(is_twin)
    }
}
