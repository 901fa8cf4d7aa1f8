//! The interface of a node that the admin API uses.

use std::io;
use std::time::Instant;

use super::Error;
use crate::pb::admin::{Address, Alarm, HashPoint, LogEntry, NodeStatus, SnapshotBegin};

/// Writes a whole snapshot in the file format. The call blocks.
pub type WriteSnapshot = Box<dyn FnOnce(&mut dyn io::Write) -> io::Result<()> + Send>;

/// A pinned snapshot: its description, and the function that writes its bytes.
pub struct SnapshotSource {
    pub begin: SnapshotBegin,
    pub write: WriteSnapshot,
}

/// One node of the cluster as its operator sees it. Changes return the log index of their entry.
#[tonic::async_trait]
pub trait Node: Send + Sync + 'static {
    /// Returns the status of this node and of the membership. The lags of members are known only while this node leads.
    fn status(&self) -> Result<NodeStatus, Error>;

    /// Returns the approximate size of the replicated tables on this node, in bytes.
    fn stored_bytes(&self) -> u64;

    /// Returns the hashes at recent applied indexes, newest first, without the one in `status`.
    fn recent_hashes(&self) -> Vec<HashPoint>;

    /// Gives an empty node its first membership and returns the cluster's id.
    async fn initialize(&self, voters: Vec<(u64, Address)>) -> Result<String, Error>;

    async fn add_learner(&self, id: u64, address: Address) -> Result<u64, Error>;

    /// Admits the node with `cluster.join` that waits at this peer address. It becomes a voter by itself.
    async fn invite(&self, peer: &str) -> Result<(), Error>;

    /// Records the new addresses of a member.
    async fn move_member(&self, id: u64, address: Address) -> Result<u64, Error>;

    /// Makes a learner a voter. With `force`, this change and those below happen even if most of the voters would then
    /// not answer.
    async fn promote(&self, id: u64, force: bool) -> Result<u64, Error>;

    /// Makes the learner `new` a voter and the voter `old` a learner, in one membership change.
    async fn swap(&self, old: u64, new: u64, force: bool) -> Result<u64, Error>;

    /// Removes a voter or learner from the membership and retires its id.
    async fn remove(&self, id: u64, force: bool) -> Result<u64, Error>;

    /// Requests that a voter take over, the best one if none is named. Only `status` shows whether it succeeded.
    async fn start_transfer(&self, to: Option<u64>) -> Result<(), Error>;

    /// Pins the current state. With a quorum, it has every write that was acknowledged before the call.
    async fn pin_snapshot(&self) -> Result<SnapshotSource, Error>;

    /// Builds a snapshot, which allows the log to be truncated, and returns the last index in it.
    async fn build_snapshot(&self) -> Result<u64, Error>;

    /// Returns one timestamp of the oracle.
    async fn timestamp(&self, deadline: Instant) -> Result<u64, Error>;

    /// Returns at most `limit` committed entries, starting at `from`, and fewer if they are large. The list is empty if
    /// there are none yet.
    async fn entries(&self, from: u64, limit: usize) -> Result<Vec<LogEntry>, Error>;

    /// Clears these alarms.
    async fn disarm(&self, alarms: &[Alarm]) -> Result<(), Error>;
}
