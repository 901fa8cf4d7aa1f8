//! The replicated state machine as the services see it: they propose, read, and follow leadership. It is a trait, so
//! that the oracle, the proposer and the gateway can be tested without disks and sockets. The server's only
//! implementation is `roost_raft::Host`.

mod feed;
mod host;
mod removal;

use std::io;
use std::time::Instant;

pub use roost_raft::host::{Applied, Proposal};
use roost_raft::system::{Alarm, AlarmKind};
use roost_raft::types::Leadership;
use tokio::sync::watch;

use crate::state::View;

pub use feed::{Change, ChangeFeed, Events};
pub use host::HostReplica;
pub use removal::{log_when_removed, removal_text};

/// Converts the cluster's id to the number that etcd's protocol requires. It is equal on every node, and never 0.
pub fn cluster_number(cluster_id: &str) -> u64 {
    let hash = blake3::derive_key("roost 2026 etcd cluster id v1", cluster_id.as_bytes());
    let mut bytes = [0; 8];
    bytes.iter_mut().zip(hash).for_each(|(to, from)| *to = from);
    u64::from_be_bytes(bytes).max(1)
}

/// Why the replicated state returned no answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// Not executed, and never will be: this node does not lead, or not in the named term.
    #[error("this node is not the leader")]
    NotLeader,
    /// Possibly executed, now or later. Only the same request id may be sent again.
    #[error("the outcome is unknown: {0}")]
    Unknown(String),
    /// Not executed: too many proposals are in flight.
    #[error("too many proposals in flight")]
    Busy,
    /// Not executed: larger than the log accepts.
    #[error("the request is too large for the log: {0}")]
    TooLarge(String),
    /// Not executed: the disks of a quorum are full.
    #[error("{0}")]
    DiskFull(String),
    /// Not executed: the cluster does not support the command, for a lasting reason such as an old member.
    #[error("{0}")]
    Refused(String),
    /// No leader answered a read in time.
    #[error("no leader confirmed the read in time: {0}")]
    NoQuorum(String),
    /// The node has stopped.
    #[error("this node has stopped: {0}")]
    Stopped(String),
}

/// A member of the cluster and its addresses, each as `host:port`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Peer {
    pub id: u64,
    pub voter: bool,
    pub peer: String,
    pub client: String,
    pub internal: String,
}

/// One node's handle on the replicated state machine.
#[tonic::async_trait]
pub trait Replica: Send + Sync + 'static {
    fn node_id(&self) -> u64;

    /// Writes a command to the log and waits until this node has executed it.
    async fn propose(&self, proposal: Proposal) -> Result<Applied, Error>;

    /// Writes a command to the log and waits until a majority has it. Any later leader executes it before it serves,
    /// but this node may still be executing earlier entries.
    async fn commit(&self, proposal: Proposal) -> Result<(), Error> {
        self.propose(proposal).await.map(drop)
    }

    /// Returns the applied index once [`Replica::view`] shows everything that was acknowledged before this call.
    async fn read_barrier(&self, deadline: Instant) -> Result<u64, Error>;

    /// Whether a leader with a quorum answers this node in time, however far this node is behind.
    async fn reaches_leader(&self, deadline: Instant) -> bool {
        self.read_barrier(deadline).await.is_ok()
    }

    /// Waits until this node has deleted the history that the entries up to `index` have compacted.
    async fn swept(&self, _index: u64) {}

    /// Returns a consistent view of the current tables.
    fn view(&self) -> io::Result<View<'_>>;

    /// Subscribes to the changes from now on. A change arrives after [`Replica::view`] shows it, so a subscriber that
    /// reads the state after it has subscribed misses nothing.
    ///
    /// Entries that changed only plain keys of the etcd key space are left out (see `Event::is_of_plain_keys`). Most
    /// writes are of that kind and would wake every subscriber.
    fn changes(&self) -> ChangeFeed;

    /// Subscribes to the changes of all entries, with nothing left out.
    fn all_changes(&self) -> ChangeFeed;

    fn leadership(&self) -> watch::Receiver<Leadership>;

    /// Succeeds only if this node still led `term` at some moment after the call began.
    async fn confirm_leader(&self, term: u64) -> Result<(), Error>;

    /// Returns the current membership, including this node.
    fn members(&self) -> Vec<Peer>;

    /// Returns the cluster's alarms.
    fn alarms(&self) -> Vec<Alarm>;

    /// Returns those that clients of etcd see. To them any alarm means that the whole cluster is out of order, and
    /// Milvus' operator then stops its work. A member with a full or damaged disk only withdraws.
    fn etcd_alarms(&self) -> Vec<Alarm> {
        let mut alarms = self.alarms();
        alarms.retain(|alarm| match alarm.kind {
            AlarmKind::NoSpace => self.disk_full(),
            // No majority agrees on the state.
            AlarmKind::Corrupt => alarm.node == 0,
        });
        alarms
    }

    /// Returns whether the voters that have disk space are no majority, so that no command that needs space is
    /// accepted.
    fn disk_full(&self) -> bool;

    /// Returns how far this node has withdrawn from the cluster because it is short of disk space.
    fn withdrawal(&self) -> Option<roost_raft::host::Withdrawal> {
        None
    }

    /// Returns whether this node does not follow the log for that reason.
    fn is_paused(&self) -> bool {
        self.withdrawal() == Some(roost_raft::host::Withdrawal::Paused)
    }

    /// Returns since when this node is removed from the cluster, and what to do, or `None` if it is not removed.
    fn removed(&self) -> Option<String> {
        None
    }

    /// Returns the cluster's id, or an empty string while this node belongs to no cluster. A call from another cluster
    /// is not executed.
    fn cluster_id(&self) -> String;

    /// Returns what tells a restored cluster from other restores of its backup, which may have the same id.
    fn restore_epoch(&self) -> Option<u64> {
        None
    }

    /// Whether this cluster was restored, and will have such an epoch soon.
    fn awaits_epoch(&self) -> bool {
        false
    }

    /// Whether this node has found all its rows in place since its start. Until then it must not delete a file because
    /// no row names it.
    fn has_checked_rows(&self) -> bool {
        true
    }

    /// Reads all rows of the disk now. Returns the damage, for which the node also stops.
    async fn check_rows(&self) -> io::Result<Option<String>> {
        Ok(None)
    }

    /// Transfers leadership, if this node leads. Returns once another node leads or the transfer has failed.
    async fn hand_over(&self);

    /// Waits until the replica has failed permanently, and returns the reason. The process must end then.
    async fn failed(&self) -> String;

    /// Flushes and stops. The replica must not be used afterwards.
    async fn close(&self);
}
