//! Handles members that are low on disk space. As long as the cluster can do without it, such a member avoids being the
//! leader, and stops appending before its disk is full. If the other voters do not form a majority, it participates
//! again, and the cluster accepts only urgent proposals to conserve the remaining space.
//!
//! A paused node receives no alarms through the Raft log, and alarms do not reveal dead nodes. So a node that knows of
//! a low disk polls the voters directly. Older binaries do not report their disk state, but they do raise the alarm.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use tokio::time::Instant;

use super::start::HostCore;
use crate::machine::Machine;
use crate::storage::disk::DiskLevel;
use crate::system::{Alarm, AlarmKind, SystemCommand};
use crate::types::NodeId;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// After this many consecutive failed polls, a voter no longer counts toward a majority.
const MISSES_MAX: u32 = 4;
/// How often a paused node re-raises its alarm, since it cannot see whether the alarm is active.
const ALARM_INTERVAL: Duration = Duration::from_secs(60);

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
pub(super) struct DiskPressure {
    level: DiskLevel,
    peers: BTreeMap<NodeId, PeerDisk>,
}

#[derive(Clone, Copy, Debug, Default)]
struct PeerDisk {
    is_low: bool,
    /// The peer reports that the whole cluster is out of space: see [`HostCore::is_out_of_space`].
    is_out_of_space: bool,
    misses: u32,
}

/// Measures the free space, and polls the voters while any member is low on disk space.
pub(super) async fn run<M: Machine>(core: Arc<HostCore<M>>) {
    while core.failure().borrow().is_none() {
        core.measure_disk();
        core.poll_voters().await;
        core.update_electability();
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

impl<M: Machine> HostCore<M> {
    /// Returns whether only urgent proposals are accepted: a voter is low on disk space, and the responsive voters with
    /// enough space do not form a majority.
    pub fn is_out_of_space(&self) -> bool {
        let low_disk = self.low_disk_nodes();
        if low_disk.is_empty() {
            return false;
        }
        let membership = self.raft.metrics().borrow_watched().membership_config.clone();
        let lacks_majority = |voters: &BTreeSet<NodeId>| {
            let healthy = voters.difference(&low_disk).filter(|voter| !self.is_unresponsive(**voter));
            !voters.is_disjoint(&low_disk) && healthy.count() <= voters.len() / 2
        };
        membership.membership().get_joint_config().iter().any(lacks_majority)
    }

    /// Returns this node's restriction, or `None` if it has enough space or the cluster cannot do without it.
    pub fn low_disk_mode(&self) -> Option<LowDiskMode> {
        let level = self.disk_pressure.lock().level;
        if level == DiskLevel::Normal {
            return None;
        }
        let voters = self.voters();
        // A sole voter has no leader to follow, and must campaign after a restart.
        let is_follower = !self.leadership.borrow().is_self && voters.iter().any(|voter| *voter != self.node_id());
        match level {
            DiskLevel::Exhausted if is_follower => Some(LowDiskMode::Paused),
            _ if self.is_needed_for_quorum() => None,
            DiskLevel::Critical if is_follower => Some(LowDiskMode::Paused),
            _ => Some(LowDiskMode::FollowerOnly),
        }
    }

    /// Whether the quorum needs this low-disk node. The leader's view counts too, as it may reach fewer voters.
    pub(crate) fn is_needed_for_quorum(&self) -> bool {
        let leader = self.leadership.borrow().leader;
        let leader_disk = leader.and_then(|leader| self.disk_pressure.lock().peers.get(&leader).copied());
        let lacks_majority = leader_disk.is_some_and(|leader| leader.is_out_of_space) || self.is_out_of_space();
        self.is_low_on_disk() && lacks_majority && self.voters().contains(&self.node_id())
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.low_disk_mode() == Some(LowDiskMode::Paused)
    }

    pub(crate) fn is_low_on_disk(&self) -> bool {
        self.disk_pressure.lock().level != DiskLevel::Normal
    }

    pub(super) fn low_disk_nodes(&self) -> BTreeSet<NodeId> {
        let system = self.shared.system();
        let alarmed = system.alarms.iter().filter(|alarm| alarm.kind == AlarmKind::NoSpace).map(|alarm| alarm.node);
        let local = self.is_low_on_disk().then(|| self.node_id());
        let pressure = self.disk_pressure.lock();
        let reported = pressure.peers.iter().filter(|(_, peer)| peer.is_low).map(|(id, _)| *id);
        alarmed.chain(local).chain(reported).collect()
    }

    /// Returns the other voters that have space and are not known to be down.
    pub(super) fn voters_with_space(&self) -> BTreeSet<NodeId> {
        let low_disk = self.low_disk_nodes();
        let mut voters = self.voters();
        voters.retain(|voter| *voter != self.node_id() && !low_disk.contains(voter) && !self.is_unresponsive(*voter));
        voters
    }

    /// Raises or clears this node's alarm. `raised_at` is when the cluster last accepted it.
    pub(super) async fn update_space_alarm(&self, raised_at: &mut Option<Instant>) {
        let alarm = Alarm { kind: AlarmKind::NoSpace, node: self.node_id() };
        let is_raised = self.shared.system().alarms.contains(&alarm);
        if !self.is_low_on_disk() {
            *raised_at = None;
            if is_raised {
                self.try_submit(&SystemCommand::ClearAlarm(alarm)).await;
            }
            return;
        }
        let is_due =
            if self.is_paused() { raised_at.is_none_or(|at| at.elapsed() > ALARM_INTERVAL) } else { !is_raised };
        if is_due && self.try_submit(&SystemCommand::RaiseAlarm(alarm)).await {
            *raised_at = Some(Instant::now());
        }
    }

    /// Transfers the leadership if this node is short of space and another voter is not.
    pub(super) async fn resign_if_low_on_disk(&self) -> io::Result<()> {
        if !self.is_low_on_disk() || !self.leadership.borrow().is_self || self.voters_with_space().is_empty() {
            return Ok(());
        }
        let to_error = |error| io::Error::other(format!("this node is short of disk space, but still leads: {error}"));
        let target = self.start_transfer(None).await.map_err(to_error)?;
        tracing::warn!(target_node = target, "this node is short of disk space; transferring leadership");
        Ok(())
    }

    fn is_unresponsive(&self, node: NodeId) -> bool {
        self.disk_pressure.lock().peers.get(&node).is_some_and(|peer| peer.misses >= MISSES_MAX)
    }

    pub(super) fn measure_disk(&self) {
        // Housekeeping reports a disk that cannot be measured.
        let Ok(state) = self.disk.state() else { return };
        let previous = self.disk_pressure.lock().level;
        let level = self.disk.level(state.free, previous);
        self.disk_pressure.lock().level = level;
        match (previous == DiskLevel::Normal, level == DiskLevel::Normal) {
            (true, false) => tracing::error!(free_bytes = state.free, "the disk is nearly full; raising NOSPACE"),
            (false, true) => tracing::info!(free_bytes = state.free, "the disk has space again"),
            _ => {}
        }
    }

    async fn poll_voters(&self) {
        let mut voters = if self.low_disk_nodes().is_empty() { BTreeSet::new() } else { self.voters() };
        voters.remove(&self.node_id());
        let replies = self.query_members(voters.iter().copied()).await;
        let mut pressure = self.disk_pressure.lock();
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
