//! Lets a watchdog on another thread check that the disk and the state machine are making progress.

use std::time::Duration;

use futures::future::join_all;
use openraft::RaftMetrics;
use openraft::async_runtime::WatchReceiver;
use openraft::type_config::alias::WatchReceiverOf;
use tokio::sync::watch;
use tokio::time::Instant;

use super::node::RaftNode;
use crate::join::rpc::JoinRpcClient;
use crate::machine::Machine;
use crate::storage::wal::SyncStart;
use crate::types::TypeConfig;

const HELLO_TIMEOUT: Duration = Duration::from_secs(2);

/// A progress probe. It keeps neither the host nor its database open, and never blocks on the disk.
#[derive(Clone)]
pub struct HostProgress {
    blocked: watch::Sender<bool>,
    peers: JoinRpcClient,
    sync_start: SyncStart,
    metrics: WatchReceiverOf<TypeConfig, RaftMetrics<TypeConfig>>,
}

impl HostProgress {
    pub(super) fn new<M: Machine>(node: &RaftNode<M>, blocked: watch::Sender<bool>) -> Self {
        HostProgress {
            blocked,
            peers: node.join_client.clone(),
            sync_start: node.wal.sync_start.clone(),
            metrics: node.raft.metrics(),
        }
    }

    /// Returns when the sync in flight began, if there is one.
    pub fn sync_in_flight(&self) -> Option<Instant> {
        *self.sync_start.lock()
    }

    /// Returns the applied index, if this node is the leader and has committed entries left to apply.
    pub fn applied_index_if_behind(&self) -> Option<u64> {
        let metrics = self.metrics.borrow_watched();
        let applied = metrics.last_applied?.index();
        (metrics.state.is_leader() && applied < metrics.local_committed?.index()).then_some(applied)
    }

    /// A blocked node does not take the leadership.
    pub fn set_blocked(&self, is_blocked: bool) {
        self.blocked.send_if_modified(|current| std::mem::replace(current, is_blocked) != is_blocked);
    }

    /// Whether the voters that answer and are not blocked form a majority without this node. It is true for a node that
    /// has no other voters. Needs nothing of Raft's runtime.
    pub async fn others_have_majority(&self) -> bool {
        let (own_id, membership) = {
            let metrics = self.metrics.borrow_watched();
            (metrics.id, metrics.membership_config.clone())
        };
        let others = membership.voter_ids().filter(|id| *id != own_id).filter_map(|id| membership.get_node(&id));
        let replies = join_all(others.map(|member| self.peers.hello(&member.peer, HELLO_TIMEOUT))).await;
        let working = replies.iter().flatten().filter(|reply| !reply.blocked).count();
        replies.is_empty() || working > membership.voter_ids().count() / 2
    }
}
