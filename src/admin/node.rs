//! The trait through which the admin API inspects and controls a node.

use std::io;
use std::time::Instant;

use roost_state_machine::pb::admin::{Address, Alarm, HashPoint, LogEntry, NodeStatus, SnapshotBegin};

use super::AdminError;

/// Writes a whole snapshot in the file format. The call blocks.
pub type WriteSnapshot = Box<dyn FnOnce(&mut dyn io::Write) -> io::Result<()> + Send>;

/// A pinned snapshot: its description, and the function that writes its bytes.
pub struct SnapshotSource {
    pub begin: SnapshotBegin,
    pub write: WriteSnapshot,
}

/// Whether a snapshot has the old revisions of etcd keys. A restore needs none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyHistory {
    Included,
    Omitted,
}

/// The administrative operations of one node. Membership changes return the Raft log index of their entry.
#[tonic::async_trait]
pub trait AdminNode: Send + Sync + 'static {
    /// Returns the status of this node and of the membership. Replication lag is known only on the leader.
    fn status(&self) -> Result<NodeStatus, AdminError>;

    /// Returns the approximate size of the replicated tables on this node, in bytes.
    fn stored_bytes(&self) -> u64;

    /// Returns the state hashes at recent applied indexes, newest first, except the current hash in `status`.
    fn recent_hashes(&self) -> Vec<HashPoint>;

    /// Gives an empty node its first membership and returns the cluster's id.
    async fn initialize(&self, voters: Vec<(u64, Address)>) -> Result<String, AdminError>;

    async fn add_learner(&self, id: u64, address: Address) -> Result<u64, AdminError>;

    /// Admits a node that was started with `cluster.join` and waits at this peer address. It is promoted automatically.
    async fn invite(&self, peer: &str) -> Result<(), AdminError>;

    async fn move_member(&self, id: u64, address: Address) -> Result<u64, AdminError>;

    /// Promotes a learner to a voter. Here and in `swap` and `remove`, `force` applies the change even if the reachable
    /// voters would no longer form a quorum.
    async fn promote(&self, id: u64, force: bool) -> Result<u64, AdminError>;

    /// Makes the learner `new` a voter and the voter `old` a learner, in one membership change.
    async fn swap(&self, old: u64, new: u64, force: bool) -> Result<u64, AdminError>;

    /// Removes a voter or learner from the membership and retires its id.
    async fn remove(&self, id: u64, force: bool) -> Result<u64, AdminError>;

    /// Starts a leader transfer to `to`, or else to the best candidate. Poll `status` to learn whether it succeeded.
    async fn start_transfer(&self, to: Option<u64>) -> Result<(), AdminError>;

    /// Pins the current state. If there is a quorum, the state includes every write acknowledged before the call.
    async fn pin_snapshot(&self, history: KeyHistory) -> Result<SnapshotSource, AdminError>;

    /// Builds a snapshot, which allows the Raft log to be truncated, and returns the snapshot's last index.
    async fn build_snapshot(&self) -> Result<u64, AdminError>;

    /// Allocates one timestamp from the TSO.
    async fn timestamp(&self, deadline: Instant) -> Result<u64, AdminError>;

    /// Returns at most `limit` committed entries, starting at `from`, and fewer if they are large. The list is empty if
    /// there are none yet.
    async fn entries(&self, from: u64, limit: usize) -> Result<Vec<LogEntry>, AdminError>;

    async fn disarm(&self, alarms: &[Alarm]) -> Result<(), AdminError>;
}
