//! Members that are short of disk space. Such a member withdraws as far as the cluster can do without it: it does not
//! lead, and it pauses its log before the disk is full. If the other voters are no majority, it takes part again, and
//! the cluster accepts only urgent proposals, so that the remaining space lasts.
//!
//! A paused node learns no alarms from the log, and alarms say nothing about dead nodes. So every node that knows of a
//! shortage asks the voters directly. Older binaries do not report theirs, but they raise the alarm.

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

const PERIOD: Duration = Duration::from_millis(500);
/// Unanswered calls in a row after which a voter does not count towards a majority.
const MISSES_MAX: u32 = 4;
/// How often a paused node raises its alarm. It cannot see whether the alarm is in force.
const RAISE_AGAIN: Duration = Duration::from_secs(60);

/// How far this node has withdrawn for lack of space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Withdrawal {
    /// It does not campaign, and gives up its leadership.
    Following,
    /// It also appends no entries, and so serves no linearizable reads.
    Paused,
}

/// This node's own level, and what the other voters have answered.
#[derive(Debug, Default)]
pub(super) struct Shortage {
    level: DiskLevel,
    peers: BTreeMap<NodeId, PeerSpace>,
}

#[derive(Clone, Copy, Debug, Default)]
struct PeerSpace {
    is_short: bool,
    is_out_of_space: bool,
    misses: u32,
}

/// Measures the disk, and asks the voters while any member is short.
pub(super) async fn run<M: Machine>(core: Arc<HostCore<M>>) {
    while core.failure().borrow().is_none() {
        core.measure_disk();
        core.ask_voters().await;
        core.allow_elections();
        tokio::time::sleep(PERIOD).await;
    }
}

impl<M: Machine> HostCore<M> {
    /// Returns whether only urgent proposals are accepted: a voter is short, and those that answer and have space are
    /// no majority.
    pub fn is_out_of_space(&self) -> bool {
        let short = self.short_nodes();
        if short.is_empty() {
            return false;
        }
        let membership = self.raft.metrics().borrow_watched().membership_config.clone();
        let lacks_majority = |voters: &BTreeSet<NodeId>| {
            let able = voters.difference(&short).filter(|voter| !self.is_silent(**voter));
            !voters.is_disjoint(&short) && able.count() <= voters.len() / 2
        };
        membership.membership().get_joint_config().iter().any(lacks_majority)
    }

    /// Returns how far this node has withdrawn, or `None` if it has space or the cluster cannot do without it.
    pub fn withdrawal(&self) -> Option<Withdrawal> {
        let level = self.shortage.lock().level;
        if level == DiskLevel::Ample {
            return None;
        }
        let voters = self.voters();
        // The only voter has no leader to follow, and must campaign after a restart.
        let follows = !self.leadership.borrow().is_self && voters.iter().any(|voter| *voter != self.node_id());
        match level {
            DiskLevel::Exhausted if follows => Some(Withdrawal::Paused),
            _ if self.is_needed() => None,
            DiskLevel::Low if follows => Some(Withdrawal::Paused),
            _ => Some(Withdrawal::Following),
        }
    }

    /// Whether a majority needs this node although it is short. The leader may lack a voter that this node reaches.
    pub(crate) fn is_needed(&self) -> bool {
        let leader = self.leadership.borrow().leader;
        let of_leader = leader.and_then(|leader| self.shortage.lock().peers.get(&leader).copied());
        let lacks_majority = of_leader.is_some_and(|leader| leader.is_out_of_space) || self.is_out_of_space();
        self.is_short() && lacks_majority && self.voters().contains(&self.node_id())
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.withdrawal() == Some(Withdrawal::Paused)
    }

    pub(crate) fn is_short(&self) -> bool {
        self.shortage.lock().level != DiskLevel::Ample
    }

    /// Returns the members that are known to be short of space.
    pub(super) fn short_nodes(&self) -> BTreeSet<NodeId> {
        let system = self.shared.system();
        let alarmed = system.alarms.iter().filter(|alarm| alarm.kind == AlarmKind::NoSpace).map(|alarm| alarm.node);
        let own = self.is_short().then(|| self.node_id());
        let shortage = self.shortage.lock();
        let reported = shortage.peers.iter().filter(|(_, peer)| peer.is_short).map(|(id, _)| *id);
        alarmed.chain(own).chain(reported).collect()
    }

    /// Returns the other voters that have space and are not known to be down.
    pub(super) fn voters_with_space(&self) -> BTreeSet<NodeId> {
        let short = self.short_nodes();
        let mut voters = self.voters();
        voters.retain(|voter| *voter != self.node_id() && !short.contains(voter) && !self.is_silent(*voter));
        voters
    }

    /// Raises or clears this node's alarm. `raised_at` is when the cluster last accepted it.
    pub(super) async fn update_space_alarm(&self, raised_at: &mut Option<Instant>) {
        let alarm = Alarm { kind: AlarmKind::NoSpace, node: self.node_id() };
        let is_raised = self.shared.system().alarms.contains(&alarm);
        if !self.is_short() {
            *raised_at = None;
            if is_raised {
                self.try_submit(&SystemCommand::ClearAlarm(alarm)).await;
            }
            return;
        }
        let is_due = if self.is_paused() { raised_at.is_none_or(|at| at.elapsed() > RAISE_AGAIN) } else { !is_raised };
        if is_due && self.try_submit(&SystemCommand::RaiseAlarm(alarm)).await {
            *raised_at = Some(Instant::now());
        }
    }

    /// Transfers the leadership if this node is short of space and another voter is not.
    pub(super) async fn resign_if_short(&self) -> io::Result<()> {
        if !self.is_short() || !self.leadership.borrow().is_self || self.voters_with_space().is_empty() {
            return Ok(());
        }
        let failed = |error| io::Error::other(format!("this node is short of disk space, but still leads: {error}"));
        let target = self.start_transfer(None).await.map_err(failed)?;
        tracing::warn!(target_node = target, "this node is short of disk space; transferring leadership");
        Ok(())
    }

    fn is_silent(&self, node: NodeId) -> bool {
        self.shortage.lock().peers.get(&node).is_some_and(|peer| peer.misses >= MISSES_MAX)
    }

    pub(super) fn measure_disk(&self) {
        // Housekeeping reports a disk that cannot be measured.
        let Ok(state) = self.disk.state() else { return };
        let before = self.shortage.lock().level;
        let level = self.disk.level(state.free, before);
        self.shortage.lock().level = level;
        match (before == DiskLevel::Ample, level == DiskLevel::Ample) {
            (true, false) => tracing::error!(free_bytes = state.free, "the disk is nearly full; raising NOSPACE"),
            (false, true) => tracing::info!(free_bytes = state.free, "the disk has space again"),
            _ => {}
        }
    }

    async fn ask_voters(&self) {
        let mut voters = if self.short_nodes().is_empty() { BTreeSet::new() } else { self.voters() };
        voters.remove(&self.node_id());
        let replies = self.ask_members(voters.iter().copied()).await;
        let mut shortage = self.shortage.lock();
        shortage.peers.retain(|id, _| voters.contains(id));
        for voter in voters {
            let peer = shortage.peers.entry(voter).or_default();
            match replies.get(&voter).filter(|reply| reply.node_id == voter && reply.initialized) {
                Some(reply) => {
                    *peer =
                        PeerSpace { is_short: reply.short_of_space, is_out_of_space: reply.out_of_space, misses: 0 };
                }
                None => peer.misses = peer.misses.saturating_add(1),
            }
        }
    }
}
