//! The leader makes admitted learners voters, in place of the members that they replace. Each step follows from the
//! replicated state, so any later leader continues the work.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver;
use tokio::time::Instant;

use super::admit::announcement;
use super::start::HostCore;
use crate::join::Founders;
use crate::join::admission::Roster;
use crate::machine::Machine;
use crate::system::{Enrolment, SystemCommand};
use crate::types::NodeId;

const PERIOD: Duration = Duration::from_millis(500);
/// A learner this close to the leader has the remaining entries before its vote is needed.
const LAG_ENTRIES_MAX: u64 = 1000;

/// When the leader of `term` last heard of each member. A new leader counts from its own beginning.
#[derive(Default)]
pub(super) struct Heard {
    term: u64,
    at: BTreeMap<NodeId, Instant>,
}

pub(super) async fn run<M: Machine>(core: Arc<HostCore<M>>, founders: Founders) {
    let mut leadership = core.leadership();
    let mut reasons = BTreeMap::new();
    while leadership.wait_for(|leadership| leadership.is_self).await.is_ok() {
        core.note_answers();
        let roster = core.roster().unwrap_or_default();
        // A founder that is lost before its own announcement would hold the apply version back for ever.
        for (node, founder) in founders.numbered().filter(|(node, _)| !roster.facts.contains_key(node)) {
            if core.confirmed_roster().await.is_ok_and(|roster| !roster.facts.contains_key(&node)) {
                core.try_submit(&announcement(node, founder)).await;
            }
        }
        for node in roster.members.keys().copied().filter(|node| unfinished(&roster, *node).is_some()) {
            if let Err(why) = core.advance(node).await
                && reasons.insert(node, why.clone()).as_ref() != Some(&why)
            {
                tracing::info!(node, why, "a new member does not vote yet");
            }
        }
        tokio::time::sleep(PERIOD).await;
    }
}

/// Returns the enrolment of a member for which something is left to do.
fn unfinished(roster: &Roster, node: NodeId) -> Option<&Enrolment> {
    let is_member = |id: &NodeId| roster.members.contains_key(id);
    let enrolment = roster.enrolments.get(&node).filter(|_| is_member(&node))?;
    (enrolment.awaits_vote || enrolment.replaces.iter().any(is_member)).then_some(enrolment)
}

impl<M: Machine> HostCore<M> {
    async fn advance(&self, node: NodeId) -> Result<(), String> {
        let _one = self.admitting.lock().await;
        let roster = self.confirmed_roster().await?;
        if self.leave_joint_membership().await.map_err(|error| error.to_string())? {
            return Ok(());
        }
        let Some(enrolment) = unfinished(&roster, node) else { return Ok(()) };
        let mut former: BTreeSet<NodeId> = enrolment.replaces.clone();
        former.retain(|id| roster.members.contains_key(id));
        if roster.voters.contains(&node) {
            // If an operator has promoted it, the former members are the operator's matter too.
            let enrolment =
                Enrolment { awaits_vote: false, replaces: &enrolment.replaces - &former, ..enrolment.clone() };
            return self.record(&SystemCommand::Enrol { node, enrolment }).await;
        }
        let is_back = |id: &NodeId| self.silence(*id) < self.config.lease() || *id == self.node_id();
        if former.iter().any(is_back) && self.check_silent(node).await.is_ok() {
            tracing::info!(node, "removing a silent learner, because the member that it was to replace is back");
            return self.remove(node, false).await.map(drop).map_err(|error| error.to_string());
        }
        self.check_caught_up(node).await?;
        for id in &former {
            self.check_silent(*id).await?;
        }
        for learner in former.difference(&roster.voters) {
            self.remove(*learner, false).await.map_err(|error| error.to_string())?;
        }
        if enrolment.awaits_vote {
            self.succeed(&former, node).await.map_err(|error| error.to_string())?;
            tracing::info!(node, name = enrolment.name, replaced = ?former, "a new member votes");
            let enrolment = Enrolment { awaits_vote: false, ..enrolment.clone() };
            self.record(&SystemCommand::Enrol { node, enrolment }).await?;
        }
        Ok(())
    }

    async fn check_caught_up(&self, node: NodeId) -> Result<(), String> {
        let member = self.member(node).ok_or("it was removed")?;
        let can_serve = self.ask_can_serve(node, &member).await == Some(true);
        let status = self.status().map_err(|error| error.to_string())?;
        let lag = status.members.iter().find(|member| member.id == node).and_then(|member| member.lag_entries);
        let is_close = lag.is_some_and(|lag| lag <= LAG_ENTRIES_MAX) && self.silence(node) < self.config.lease();
        if can_serve && is_close { Ok(()) } else { Err("it has not caught up".to_owned()) }
    }

    /// Fails unless the member has been silent for long enough to be replaced.
    pub(super) async fn check_silent(&self, node: NodeId) -> Result<(), String> {
        let Some(member) = self.member(node) else { return Ok(()) };
        // A member may run and take no entries, as with a full disk.
        let answers = self.ask_can_serve(node, &member).await.is_some();
        if answers || node == self.node_id() {
            self.heard.lock().at.insert(node, Instant::now());
            return Err(format!(
                "node {node} at {member} has the same name and is alive; each needs its own node.name"
            ));
        }
        let wait = self.config.replace_after;
        if self.silence(node) < wait {
            return Err(format!(
                "it replaces node {node} once that has been silent for {wait:?} (cluster.replace_after_ms)"
            ));
        }
        Ok(())
    }

    fn silence(&self, node: NodeId) -> Duration {
        self.note_answers();
        self.heard.lock().at.get(&node).map_or(Duration::ZERO, Instant::elapsed)
    }

    fn note_answers(&self) {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let mut heard = self.heard.lock();
        if heard.term != metrics.current_term || !metrics.state.is_leader() {
            *heard = Heard { term: metrics.current_term, at: BTreeMap::new() };
        }
        let now = Instant::now();
        for (node, acked) in metrics.heartbeat.iter().flatten() {
            let at = heard.at.entry(*node).or_insert(now);
            if let Some(acked) = acked.as_ref().and_then(|acked| now.checked_sub(acked.elapsed())) {
                *at = acked.max(*at);
            }
        }
    }
}
