//! The interface through which services use the replicated state machine: they propose, read and watch leadership. It
//! is a trait, so that the TSO, the proposer and the gateway can be tested without disks or sockets. The production
//! implementation wraps `roost_raft::Host`.

mod feed;
mod host;
mod removal;

use std::io;
use std::time::Instant;

pub use roost_raft::host::{AppliedCommand, Proposal};
use roost_raft::system::{Alarm, AlarmKind};
use roost_raft::types::Leadership;
use roost_state_machine::state::View;
use tokio::sync::watch;

pub use feed::{ChangeFeed, EventBatch, StateChange};
pub use host::HostRaftNode;
pub use removal::{log_when_removed, removal_message};

/// Why a node does not serve while [`RaftNode::has_served_version`] is false.
pub const NO_SERVED_VERSION: &str =
    "the cluster is new or being upgraded, and waits for a leader and a majority of voters to raise its apply version";

/// Converts the cluster's id to the number that etcd's protocol requires. It is equal on every node, and never 0.
pub fn numeric_cluster_id(cluster_id: &str) -> u64 {
    let hash = blake3::derive_key("roost 2026 etcd cluster id v1", cluster_id.as_bytes());
    u64::from_be_bytes(std::array::from_fn(|index| hash[index])).max(1)
}

/// The error of a proposal or a linearizable read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RaftNodeError {
    /// Not executed, and never will be: this node is not the leader, or not in the proposal's term.
    #[error("this node is not the leader")]
    NotLeader,
    /// Possibly executed, now or later. Only the same request id may be sent again.
    #[error("the outcome is unknown: {0}")]
    Unknown(String),
    /// Not executed: too many proposals are in flight.
    #[error("too many proposals in flight")]
    Busy,
    /// Not executed: the command exceeds the size limit of a Raft log entry.
    #[error("the request is too large for the Raft log: {0}")]
    TooLarge(String),
    /// Not executed: the disks of a quorum are full.
    #[error("{0}")]
    DiskFull(String),
    /// Not executed: the cluster does not support the command, for a lasting reason such as an old member.
    #[error("{0}")]
    Unsupported(String),
    #[error("no leader confirmed the read in time: {0}")]
    NoQuorum(String),
    #[error("this node has stopped: {0}")]
    Stopped(String),
}

/// A member of the cluster and its addresses, each as `host:port`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterMember {
    pub id: u64,
    pub voter: bool,
    pub peer: String,
    pub client: String,
    pub internal: String,
}

/// One node's handle on the replicated state machine.
#[tonic::async_trait]
pub trait RaftNode: Send + Sync + 'static {
    fn node_id(&self) -> u64;

    /// Appends a command to the Raft log, and waits until this node has applied it.
    async fn propose(&self, proposal: Proposal) -> Result<AppliedCommand, RaftNodeError>;

    /// Appends a command to the Raft log, and waits until it is committed. Any later leader applies it before serving,
    /// but this node may still be applying earlier entries.
    async fn commit(&self, proposal: Proposal) -> Result<(), RaftNodeError> {
        self.propose(proposal).await.map(drop)
    }

    /// Returns whether the apply version is one that Roost serves at. Until then there are no proposals, linearizable
    /// reads or leader tasks. A new cluster and the disks of an older release reach it just after their first election.
    fn has_served_version(&self) -> bool {
        true
    }

    async fn wait_for_served_version(&self) {}

    /// Returns the applied index once [`RaftNode::view`] shows everything that was acknowledged before this call.
    async fn read_barrier(&self, deadline: Instant) -> Result<u64, RaftNodeError>;

    /// Returns whether a leader with a quorum responds to this node in time, regardless of this node's lag.
    async fn can_reach_leader(&self, deadline: Instant) -> bool {
        self.read_barrier(deadline).await.is_ok()
    }

    /// Waits until this node has physically deleted the etcd key history that entries up to `index` compacted.
    async fn wait_compacted(&self, _index: u64) {}

    /// Returns a consistent view of the current tables.
    fn view(&self) -> io::Result<View<'_>>;

    /// Subscribes to the changes from now on. A change arrives after [`RaftNode::view`] shows it, so a subscriber that
    /// reads the state after it has subscribed misses nothing.
    ///
    /// Entries that changed only etcd keys other than Milvus' sessions are left out, because most writes are of that
    /// kind and would wake every subscriber.
    fn changes(&self) -> ChangeFeed;

    /// Subscribes to the changes of all entries, with nothing left out.
    fn all_changes(&self) -> ChangeFeed;

    fn leadership(&self) -> watch::Receiver<Leadership>;

    /// Succeeds only if this node still led `term` at some moment after the call began.
    async fn confirm_leader(&self, term: u64) -> Result<(), RaftNodeError>;

    /// Returns the current membership, including this node.
    fn members(&self) -> Vec<ClusterMember>;

    fn alarms(&self) -> Vec<Alarm>;

    /// Returns the alarms that the etcd API exposes. To etcd clients any alarm means that the whole cluster is down,
    /// and the Milvus Operator then stops working. So alarms that only take one member out of service are hidden.
    fn etcd_alarms(&self) -> Vec<Alarm> {
        let mut alarms = self.alarms();
        alarms.retain(|alarm| match alarm.kind {
            AlarmKind::NoSpace => self.is_disk_full(),
            // Node id 0 means that no majority agrees on the state.
            AlarmKind::Corrupt => alarm.node == 0,
        });
        alarms
    }

    /// Returns whether the voters with free disk space are not a majority, so commands that need space are rejected.
    fn is_disk_full(&self) -> bool;

    /// Returns how far this node has reduced its participation because it is low on disk space, if at all.
    fn low_space_state(&self) -> Option<roost_raft::host::LowDiskMode> {
        None
    }

    /// Returns whether this node has stopped following the Raft log because it is low on disk space.
    fn is_paused(&self) -> bool {
        self.low_space_state() == Some(roost_raft::host::LowDiskMode::Paused)
    }

    /// If this node was removed from the cluster, returns a message that says when, and what the operator should do.
    fn removal_message(&self) -> Option<String> {
        None
    }

    /// Returns the cluster's id, or an empty string while this node belongs to no cluster. A call from another cluster
    /// is not executed.
    fn cluster_id(&self) -> String;

    /// Returns the epoch that distinguishes this cluster from other restores of its backup, which may share its id.
    fn restore_epoch(&self) -> Option<u64> {
        None
    }

    /// Returns whether this cluster was restored, but has not been assigned its restore epoch yet.
    fn is_epoch_pending(&self) -> bool {
        false
    }

    /// Returns whether this node has verified since startup that its metadata tables have lost no rows. Until then, it
    /// must not treat a file in object storage as garbage just because no row references it.
    fn has_checked_rows(&self) -> bool {
        true
    }

    /// Verifies the metadata tables on disk. Returns a description of any corruption, which also stops the node.
    async fn check_rows(&self) -> io::Result<Option<String>> {
        Ok(None)
    }

    /// Transfers leadership, if this node leads. Returns once another node leads or the transfer has failed.
    async fn transfer_leadership(&self);

    /// Waits until the Raft node has failed permanently, and returns the reason. The process must then exit.
    async fn wait_failed(&self) -> String;

    /// Flushes and stops the Raft node, which must not be used afterwards.
    async fn close(&self);
}
