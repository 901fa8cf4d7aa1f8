//! Inspects a node: its snapshot as a stream, its committed log as text, its recent state hashes.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::entry::RaftEntry;

use super::node::RaftNode;
use crate::apply::StateHash;
use crate::codec;
use crate::error::MembershipError;
use crate::kv::{Read, Space};
use crate::machine::Machine;
use crate::snapshot::SnapshotHeader;
use crate::system::SystemCommand;
use crate::types::{CommandKind, Payload};

const BUILD_TIMEOUT: Duration = Duration::from_secs(30);

/// A committed log entry in readable form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogLine {
    pub index: u64,
    pub term: u64,
    /// `blank`, `membership`, `system`, `batch` or `command`.
    pub kind: &'static str,
    pub text: String,
}

impl<M: Machine> RaftNode<M> {
    /// Pins the current state, to be written as a snapshot file.
    pub fn pin_snapshot(&self) -> std::io::Result<(SnapshotHeader, Arc<dyn Read>)> {
        let view = self.shared.view();
        Ok((SnapshotHeader::from_view(&view)?, view.into_rows()))
    }

    /// Returns the approximate size, on disk and in memory, of everything that a snapshot would contain.
    pub fn stored_bytes(&self) -> u64 {
        Space::REPLICATED.into_iter().map(|space| self.shared.engine.size(space)).sum()
    }

    /// Builds a snapshot, so that the log may be purged up to it. Returns its last index.
    pub async fn build_snapshot(&self) -> Result<u64, MembershipError> {
        let target = self.shared.applied.borrow().map_or(0, |id| id.index());
        self.raft.trigger().snapshot().await.map_err(|_| MembershipError::Stopped)?;
        let wait = self.raft.wait(Some(BUILD_TIMEOUT));
        let result = wait.metrics(|metrics| metrics.snapshot.is_some_and(|id| id.index() >= target), "snapshot").await;
        let result = result.map_err(|error| MembershipError::TimedOut(error.to_string()))?;
        Ok(result.snapshot.map_or(0, |id| id.index()))
    }

    /// Returns at most `limit` committed entries, starting at index `from`. Returns fewer if they are large.
    pub fn log_lines(&self, from: u64, limit: usize) -> std::io::Result<Vec<LogLine>> {
        let committed = self.raft.metrics().borrow_watched().local_committed.map_or(0, |id| id.index());
        let end = from.saturating_add(limit as u64).min(committed.saturating_add(1));
        let entries = self.log.entries(from, end)?;
        let to_line = |entry: crate::types::LogEntry| {
            let (kind, text) = match &entry.payload {
                Payload::Blank => ("blank", "a leader's first entry".to_string()),
                Payload::Membership(membership) => ("membership", membership.to_string()),
                Payload::Normal(command) if command.kind == CommandKind::System => {
                    let decoded = codec::decode::<SystemCommand>(&command.data);
                    ("system", decoded.map_or_else(|error| error.to_string(), |command| command.to_string()))
                }
                Payload::Normal(command) if command.kind == CommandKind::AppBatch => {
                    ("batch", self.describe_batch(command))
                }
                Payload::Normal(command) => ("command", self.shared.machine.describe(&command.data)),
            };
            LogLine { index: entry.index(), term: **entry.log_id.committed_leader_id(), kind, text }
        };
        Ok(entries.into_iter().map(to_line).collect())
    }

    fn describe_batch(&self, batch: &crate::types::LogCommand) -> String {
        match codec::decode_batch(batch.data.clone()) {
            Ok(commands) => {
                let lines: Vec<_> = commands.iter().map(|command| self.shared.machine.describe(command)).collect();
                lines.join("; ")
            }
            Err(error) => error.to_string(),
        }
    }

    /// Returns the state hashes at recently applied indexes, newest first, to compare nodes at a common index.
    pub fn recent_hashes(&self) -> Vec<(u64, StateHash)> {
        self.shared.recent_hashes()
    }
}
