//! The leader promotes admitted learners to voters, and removes the members that they replace. Each step is derived
//! from the replicated state, so any later leader can continue the work.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::admit::{Admission, announce_command};
use crate::join::Founders;
use crate::join::admission::MemberRegistry;
use crate::machine::Machine;
use crate::system::{Enrolment, SystemCommand};
use crate::types::NodeId;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A learner within this lag receives the remaining entries before its vote is needed.
const LAG_ENTRIES_MAX: u64 = 1000;

pub(super) async fn run<M: Machine>(admission: Arc<Admission<M>>, founders: Founders) {
    let mut leadership = admission.node.leadership();
    let mut reasons = BTreeMap::new();
    while leadership.wait_for(|leadership| leadership.is_self).await.is_ok() {
        admission.contacts.record_heartbeats();
        let registry = admission.registry().unwrap_or_default();
        // Register the initial voters' disks and versions, or one that dies before doing so would block upgrades
        // forever.
        for (node, founder) in founders.with_ids().filter(|(node, _)| !registry.records.contains_key(node)) {
            if admission.committed_registry().await.is_ok_and(|registry| !registry.records.contains_key(&node)) {
                admission.proposer.try_submit(&announce_command(node, founder)).await;
            }
        }
        for node in registry.members.keys().copied().filter(|node| pending_enrolment(&registry, *node).is_some()) {
            if let Err(reason) = admission.try_promote(node).await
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

impl<M: Machine> Admission<M> {
    async fn try_promote(&self, node: NodeId) -> Result<(), String> {
        let _guard = self.lock.lock().await;
        let registry = self.committed_registry().await?;
        if self.members.leave_joint_membership().await.map_err(|error| error.to_string())? {
            return Ok(());
        }
        let Some(enrolment) = pending_enrolment(&registry, node) else { return Ok(()) };
        let mut replaced: BTreeSet<NodeId> = enrolment.replaces.clone();
        replaced.retain(|id| registry.members.contains_key(id));
        if registry.voters.contains(&node) {
            // If an operator promoted the node, removing the old members is left to the operator too.
            let enrolment =
                Enrolment { awaits_vote: false, replaces: &enrolment.replaces - &replaced, ..enrolment.clone() };
            return self.proposer.commit_system(&SystemCommand::Enrol { node, enrolment }).await;
        }
        let is_back = |id: &NodeId| {
            self.contacts.time_since_contact(*id) < self.node.config.lease() || *id == self.node.node_id()
        };
        if replaced.iter().any(is_back) && self.contacts.check_replaceable(node).await.is_ok() {
            tracing::info!(node, "removing a silent learner, because the member that it was to replace is back");
            return self.members.remove(node, false).await.map(drop).map_err(|error| error.to_string());
        }
        self.check_caught_up(node).await?;
        for id in &replaced {
            self.contacts.check_replaceable(*id).await?;
        }
        for learner in replaced.difference(&registry.voters) {
            self.members.remove(*learner, false).await.map_err(|error| error.to_string())?;
        }
        if enrolment.awaits_vote {
            self.members.replace_voters(&replaced, node).await.map_err(|error| error.to_string())?;
            tracing::info!(node, name = enrolment.name, replaced = ?replaced, "a new member votes");
            let enrolment = Enrolment { awaits_vote: false, ..enrolment.clone() };
            self.proposer.commit_system(&SystemCommand::Enrol { node, enrolment }).await?;
        }
        Ok(())
    }

    async fn check_caught_up(&self, node: NodeId) -> Result<(), String> {
        let member = self.node.member(node).ok_or("it was removed")?;
        let can_serve = self.node.query_can_serve(node, &member).await == Some(true);
        let status = self.node.status().map_err(|error| error.to_string())?;
        let lag = status.members.iter().find(|member| member.id == node).and_then(|member| member.lag_entries);
        let is_close = lag.is_some_and(|lag| lag <= LAG_ENTRIES_MAX)
            && self.contacts.time_since_contact(node) < self.node.config.lease();
        if can_serve && is_close { Ok(()) } else { Err("it has not caught up".to_owned()) }
    }
}
