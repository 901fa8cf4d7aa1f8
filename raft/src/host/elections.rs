//! Decides whether this node votes and campaigns. A restarted node does neither at first, and one that is removed or
//! low on disk space does not campaign.
//!
//! It also keeps the leadership from a node whose application or disk is blocked while Raft still runs. Such a node
//! tells its peers, so no leader hands over to it, and it campaigns only after the others have failed to elect one.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use super::disk_pressure::DiskMonitor;
use super::node::RaftNode;
use crate::machine::Machine;

/// After this many leases without a leader, the blocked node may be the only one whose log can win an election.
const ABSTENTION_LEASES: u32 = 4;

/// Tracks what keeps this node out of elections.
pub(crate) struct Elections<M: Machine> {
    node: Arc<RaftNode<M>>,
    disk: DiskMonitor<M>,
    vote_not_before: Instant,
    peers_checked: AtomicBool,
    /// Set by the application's watchdog.
    blocked: watch::Sender<bool>,
    /// Whether the node leaves elections to the others, because it is blocked.
    is_abstaining: AtomicBool,
}

pub(super) async fn abstain_while_blocked<M: Machine>(elections: Arc<Elections<M>>) {
    let mut blocked = elections.blocked.subscribe();
    while blocked.wait_for(|is_blocked| *is_blocked).await.is_ok() {
        let mut last_led = Instant::now();
        while elections.is_blocked() {
            elections.set_abstaining(last_led.elapsed() < ABSTENTION_LEASES * elections.node.config.lease());
            let _ = tokio::time::timeout(elections.node.config.lease(), blocked.changed()).await;
            if elections.is_blocked() && elections.has_leader().await {
                last_led = Instant::now();
            }
        }
        elections.set_abstaining(false);
    }
}

/// Enables elections once the lease that a restarted node may have granted has expired. Until then it neither campaigns
/// nor votes.
pub(super) async fn enable_after_lease<M: Machine>(elections: Arc<Elections<M>>) {
    if elections.may_vote() {
        return;
    }
    tokio::time::sleep_until(elections.vote_not_before).await;
    elections.update_electability();
}

impl<M: Machine> Elections<M> {
    /// `granted_lease` is the longest lease that the node may have granted before this start.
    pub(super) fn new(
        node: &Arc<RaftNode<M>>,
        disk: &DiskMonitor<M>,
        is_pristine: bool,
        granted_lease: Duration,
    ) -> Self {
        Elections {
            node: node.clone(),
            disk: disk.clone(),
            vote_not_before: if is_pristine { Instant::now() } else { Instant::now() + granted_lease },
            peers_checked: AtomicBool::new(is_pristine),
            blocked: watch::Sender::new(false),
            is_abstaining: AtomicBool::new(false),
        }
    }

    /// Returns whether any lease that this node granted before its restart has expired, and the first peer check has
    /// found nothing wrong with its disk.
    pub(crate) fn may_vote(&self) -> bool {
        let is_checked = self.peers_checked.load(Ordering::Acquire) && self.node.disk_fault().is_none();
        is_checked && Instant::now() >= self.vote_not_before
    }

    /// Enables or disables campaigning. A removed node would get no votes, and openraft logs each rejection.
    pub(super) fn update_electability(&self) {
        let is_member = self.node.removal().borrow().is_none();
        let is_fit = self.disk.low_disk_mode().is_none() && !self.is_abstaining.load(Ordering::Relaxed);
        self.node.raft.runtime_config().elect(self.may_vote() && is_member && is_fit);
    }

    /// Records that the members have been asked about this node's disk.
    pub(super) fn mark_peers_checked(&self) {
        if !self.peers_checked.swap(true, Ordering::AcqRel) {
            self.update_electability();
        }
    }

    pub(super) fn blocked_sender(&self) -> watch::Sender<bool> {
        self.blocked.clone()
    }

    pub(crate) fn is_blocked(&self) -> bool {
        *self.blocked.borrow()
    }

    fn set_abstaining(&self, is_abstaining: bool) {
        self.is_abstaining.store(is_abstaining, Ordering::Relaxed);
        self.update_electability();
    }

    async fn has_leader(&self) -> bool {
        let replies = self.node.query_members(self.node.voters().into_iter()).await;
        self.node.leader_checks.has_quorum() || replies.values().any(|reply| reply.has_quorum)
    }
}
