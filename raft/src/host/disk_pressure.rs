//! Handles members that are low on disk space. As long as the cluster can do without it, such a member avoids being the
//! leader, and stops appending before its disk is full. If the other voters do not form a majority, it participates
//! again, and the cluster accepts only urgent proposals to conserve the remaining space.
//!
//! A paused node receives no alarms through the Raft log, and alarms do not reveal dead nodes. So a node that knows of
//! a low disk polls the voters directly.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;

use super::node::RaftNode;
use crate::machine::Machine;
use crate::storage::disk::{DiskGuard, DiskLevel};
use crate::system::AlarmKind;
use crate::types::NodeId;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// After this many consecutive failed polls, a voter no longer counts toward a majority.
const MISSES_MAX: u32 = 4;

/// How a node restricts itself while it is low on disk space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LowDiskMode {
    /// The node does not campaign, and transfers its leadership away.
    FollowerOnly,
    /// The node also stops appending entries, so it cannot serve linearizable reads.
    Paused,
}

/// This node's disk level, and the disk state that the other voters have reported.
#[derive(Debug, Default)]
struct DiskPressure {
    level: DiskLevel,
    peers: BTreeMap<NodeId, PeerDisk>,
}

#[derive(Clone, Copy, Debug, Default)]
struct PeerDisk {
    is_low: bool,
    /// The peer reports that the whole cluster is out of space: see [`DiskMonitor::is_out_of_space`].
    is_out_of_space: bool,
    misses: u32,
}

/// Knows which members are low on disk space, and what follows for this node. Clones share that knowledge.
pub(crate) struct DiskMonitor<M: Machine> {
    node: Arc<RaftNode<M>>,
    guard: Arc<DiskGuard>,
    pressure: Arc<Mutex<DiskPressure>>,
}

impl<M: Machine> Clone for DiskMonitor<M> {
    fn clone(&self) -> Self {
        DiskMonitor { node: self.node.clone(), guard: self.guard.clone(), pressure: self.pressure.clone() }
    }
}

/// Measures the free space, and polls the voters while any member is low on disk space.
pub(super) async fn run<M: Machine>(disk: DiskMonitor<M>, after_poll: impl Fn()) {
    while disk.node.failure().borrow().is_none() {
        disk.measure_disk();
        disk.poll_voters().await;
        after_poll();
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

impl<M: Machine> DiskMonitor<M> {
    pub(super) fn new(node: &Arc<RaftNode<M>>) -> Self {
        let config = &node.config;
        DiskMonitor {
            node: node.clone(),
            guard: Arc::new(DiskGuard::new(&config.data_dir, config.min_free_bytes, config.ballast_bytes)),
            pressure: Arc::default(),
        }
    }

    pub fn guard(&self) -> &DiskGuard {
        &self.guard
    }

    /// Returns whether only urgent proposals are accepted: a voter is low on disk space, and the responsive voters with
    /// enough space do not form a majority.
    pub fn is_out_of_space(&self) -> bool {
        let low_disk = self.low_disk_nodes();
        if low_disk.is_empty() {
            return false;
        }
        let membership = self.node.raft.metrics().borrow_watched().membership_config.clone();
        let lacks_majority = |voters: &BTreeSet<NodeId>| {
            let healthy = voters.difference(&low_disk).filter(|voter| !self.is_unresponsive(**voter));
            !voters.is_disjoint(&low_disk) && healthy.count() <= voters.len() / 2
        };
        membership.membership().get_joint_config().iter().any(lacks_majority)
    }

    /// Returns this node's restriction, or `None` if it has enough space or the cluster cannot do without it.
    pub fn low_disk_mode(&self) -> Option<LowDiskMode> {
        let level = self.pressure.lock().level;
        if level == DiskLevel::Normal {
            return None;
        }
        let voters = self.node.voters();
        // A sole voter has no leader to follow, and must campaign after a restart.
        let is_follower =
            !self.node.leadership.borrow().is_self && voters.iter().any(|voter| *voter != self.node.node_id());
        match level {
            DiskLevel::Exhausted if is_follower => Some(LowDiskMode::Paused),
            _ if self.is_needed_for_quorum() => None,
            DiskLevel::Critical if is_follower => Some(LowDiskMode::Paused),
            _ => Some(LowDiskMode::FollowerOnly),
        }
    }

    /// Whether the quorum needs this low-disk node. The leader's view counts too, as it may reach fewer voters.
    pub(crate) fn is_needed_for_quorum(&self) -> bool {
        let leader = self.node.leadership.borrow().leader;
        let leader_disk = leader.and_then(|leader| self.pressure.lock().peers.get(&leader).copied());
        let lacks_majority = leader_disk.is_some_and(|leader| leader.is_out_of_space) || self.is_out_of_space();
        self.is_low_on_disk() && lacks_majority && self.node.voters().contains(&self.node.node_id())
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.low_disk_mode() == Some(LowDiskMode::Paused)
    }

    pub(crate) fn is_low_on_disk(&self) -> bool {
        self.pressure.lock().level != DiskLevel::Normal
    }

    pub(super) fn low_disk_nodes(&self) -> BTreeSet<NodeId> {
        let system = self.node.shared.system();
        let alarmed = system.alarms.iter().filter(|alarm| alarm.kind == AlarmKind::NoSpace).map(|alarm| alarm.node);
        let local = self.is_low_on_disk().then(|| self.node.node_id());
        let pressure = self.pressure.lock();
        let reported = pressure.peers.iter().filter(|(_, peer)| peer.is_low).map(|(id, _)| *id);
        alarmed.chain(local).chain(reported).collect()
    }

    /// Returns the other voters that have space and are not known to be down.
    pub(super) fn voters_with_space(&self) -> BTreeSet<NodeId> {
        let low_disk = self.low_disk_nodes();
        let mut voters = self.node.voters();
        voters.retain(|voter| {
            *voter != self.node.node_id() && !low_disk.contains(voter) && !self.is_unresponsive(*voter)
        });
        voters
    }

    fn is_unresponsive(&self, node: NodeId) -> bool {
        self.pressure.lock().peers.get(&node).is_some_and(|peer| peer.misses >= MISSES_MAX)
    }

    pub(super) fn measure_disk(&self) {
        // Housekeeping reports a disk that cannot be measured.
        let Ok(state) = self.guard.state() else { return };
        let previous = self.pressure.lock().level;
        let level = self.guard.level(state.free, previous);
        self.pressure.lock().level = level;
        match (previous == DiskLevel::Normal, level == DiskLevel::Normal) {
            (true, false) => tracing::error!(free_bytes = state.free, "the disk is nearly full; raising NOSPACE"),
            (false, true) => tracing::info!(free_bytes = state.free, "the disk has space again"),
            _ => {}
        }
    }

    async fn poll_voters(&self) {
        let mut voters = if self.low_disk_nodes().is_empty() { BTreeSet::new() } else { self.node.voters() };
        voters.remove(&self.node.node_id());
        let replies = self.node.query_members(voters.iter().copied()).await;
        let mut pressure = self.pressure.lock();
        pressure.peers.retain(|id, _| voters.contains(id));
        for voter in voters {
            let peer = pressure.peers.entry(voter).or_default();
            match replies.get(&voter).filter(|reply| reply.node_id == voter && reply.initialized) {
                Some(reply) => {
                    *peer = PeerDisk { is_low: reply.short_of_space, is_out_of_space: reply.out_of_space, misses: 0 };
                }
                None => peer.misses = peer.misses.saturating_add(1),
            }
        }
    }
}
