//! The leader promotes admitted learners to voters, and removes the members that they replace. Each step is derived
//! from the replicated state, so any later leader can continue the work.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver;
use tokio::time::Instant;

use super::admit::announce_command;
use super::start::HostCore;
use crate::join::Founders;
use crate::join::admission::MemberRegistry;
use crate::machine::Machine;
use crate::system::{Enrolment, SystemCommand};
use crate::types::NodeId;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A learner within this lag receives the remaining entries before its vote is needed.
const LAG_ENTRIES_MAX: u64 = 1000;

/// When the leader of `term` last heard from each member. A new leader counts from the start of its leadership.
#[derive(Default)]
pub(super) struct LastContact {
    term: u64,
    times: BTreeMap<NodeId, Instant>,
}

pub(super) async fn run<M: Machine>(core: Arc<HostCore<M>>, founders: Founders) {
    let mut leadership = core.leadership();
    let mut reasons = BTreeMap::new();
    while leadership.wait_for(|leadership| leadership.is_self).await.is_ok() {
        core.record_heartbeats();
        let registry = core.registry().unwrap_or_default();
        // Register the initial voters' disks and versions, or one that dies before doing so would block upgrades
        // forever.
        for (node, founder) in founders.with_ids().filter(|(node, _)| !registry.records.contains_key(node)) {
            if core.committed_registry().await.is_ok_and(|registry| !registry.records.contains_key(&node)) {
                core.try_submit(&announce_command(node, founder)).await;
            }
        }
        for node in registry.members.keys().copied().filter(|node| pending_enrolment(&registry, *node).is_some()) {
            if let Err(reason) = core.try_promote(node).await
                && reasons.insert(node, reason.clone()).as_ref() != Some(&reason)
            {
                tracing::info!(node, reason, "a new member does not vote yet");
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns a member's join record if its promotion (`awaits_vote`), or the removal of a predecessor, is pending.
fn pending_enrolment(registry: &MemberRegistry, node: NodeId) -> Option<&Enrolment> {
    let is_member = |id: &NodeId| registry.members.contains_key(id);
    let enrolment = registry.enrolments.get(&node).filter(|_| is_member(&node))?;
    (enrolment.awaits_vote || enrolment.replaces.iter().any(is_member)).then_some(enrolment)
}

impl<M: Machine> HostCore<M> {
    async fn try_promote(&self, node: NodeId) -> Result<(), String> {
        let _guard = self.admission_lock.lock().await;
        let registry = self.committed_registry().await?;
        if self.leave_joint_membership().await.map_err(|error| error.to_string())? {
            return Ok(());
        }
        let Some(enrolment) = pending_enrolment(&registry, node) else { return Ok(()) };
        let mut replaced: BTreeSet<NodeId> = enrolment.replaces.clone();
        replaced.retain(|id| registry.members.contains_key(id));
        if registry.voters.contains(&node) {
            // If an operator promoted the node, removing the old members is left to the operator too.
            let enrolment =
                Enrolment { awaits_vote: false, replaces: &enrolment.replaces - &replaced, ..enrolment.clone() };
            return self.commit_system(&SystemCommand::Enrol { node, enrolment }).await;
        }
        let is_back = |id: &NodeId| self.time_since_contact(*id) < self.config.lease() || *id == self.node_id();
        if replaced.iter().any(is_back) && self.check_replaceable(node).await.is_ok() {
            tracing::info!(node, "removing a silent learner, because the member that it was to replace is back");
            return self.remove(node, false).await.map(drop).map_err(|error| error.to_string());
        }
        self.check_caught_up(node).await?;
        for id in &replaced {
            self.check_replaceable(*id).await?;
        }
        for learner in replaced.difference(&registry.voters) {
            self.remove(*learner, false).await.map_err(|error| error.to_string())?;
        }
        if enrolment.awaits_vote {
            self.replace_voters(&replaced, node).await.map_err(|error| error.to_string())?;
            tracing::info!(node, name = enrolment.name, replaced = ?replaced, "a new member votes");
            let enrolment = Enrolment { awaits_vote: false, ..enrolment.clone() };
            self.commit_system(&SystemCommand::Enrol { node, enrolment }).await?;
        }
        Ok(())
    }

    async fn check_caught_up(&self, node: NodeId) -> Result<(), String> {
        let member = self.member(node).ok_or("it was removed")?;
        let can_serve = self.query_can_serve(node, &member).await == Some(true);
        let status = self.status().map_err(|error| error.to_string())?;
        let lag = status.members.iter().find(|member| member.id == node).and_then(|member| member.lag_entries);
        let is_close =
            lag.is_some_and(|lag| lag <= LAG_ENTRIES_MAX) && self.time_since_contact(node) < self.config.lease();
        if can_serve && is_close { Ok(()) } else { Err("it has not caught up".to_owned()) }
    }

    /// Fails unless the member has been unresponsive for long enough to be replaced.
    pub(super) async fn check_replaceable(&self, node: NodeId) -> Result<(), String> {
        let Some(member) = self.member(node) else { return Ok(()) };
        // Query the member directly: it may be alive without accepting entries, e.g. with a full disk.
        let is_alive = self.query_can_serve(node, &member).await.is_some();
        if is_alive || node == self.node_id() {
            self.last_contact.lock().times.insert(node, Instant::now());
            return Err(format!(
                "node {node} at {member} has the same name and is alive; each needs its own node.name"
            ));
        }
        let wait = self.config.replace_after;
        if self.time_since_contact(node) < wait {
            return Err(format!(
                "it replaces node {node} once that has been silent for {wait:?} (cluster.replace_after_ms)"
            ));
        }
        Ok(())
    }

    fn time_since_contact(&self, node: NodeId) -> Duration {
        self.record_heartbeats();
        self.last_contact.lock().times.get(&node).map_or(Duration::ZERO, Instant::elapsed)
    }

    fn record_heartbeats(&self) {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let mut contact = self.last_contact.lock();
        if contact.term != metrics.current_term || !metrics.state.is_leader() {
            *contact = LastContact { term: metrics.current_term, times: BTreeMap::new() };
        }
        let now = Instant::now();
        for (node, acked) in metrics.heartbeat.iter().flatten() {
            let at = contact.times.entry(*node).or_insert(now);
            if let Some(acked) = acked.as_ref().and_then(|acked| now.checked_sub(acked.elapsed())) {
                *at = acked.max(*at);
            }
        }
    }
}
