//! Turns a policy's plan into assignments: avoids nodes that recently rejected a channel, and runs the interceptors.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use roost_state_machine::state::AssignPChannel;

use super::failures::FailureTracker;
use super::interceptor::{Intended, InterceptorChain};
use super::snapshot::ClusterSnapshot;
use crate::policy::{ChannelView, Move, NodeView, Plan};

/// A plan after recent failures and interceptors have been applied.
pub struct ReviewedPlan {
    pub policy: &'static str,
    pub plan: Plan,
    /// The reasons for rejected moves, by channel.
    pub vetoes: BTreeMap<String, String>,
    pub snapshot: ClusterSnapshot,
}

/// Applies recent failures and interceptors to a policy's plan. With `dry_run` the plan will not be executed.
pub fn review_plan(
    policy: &'static str,
    mut plan: Plan,
    snapshot: ClusterSnapshot,
    failures: &FailureTracker,
    interceptors: &InterceptorChain,
    now: Instant,
    dry_run: bool,
) -> ReviewedPlan {
    let total = plan.moves.len();
    plan.moves.retain(|mv| !failures.is_backing_off(&mv.channel, now));
    if plan.moves.len() < total {
        plan.notes.push(format!("{} channels wait before they are assigned again", total - plan.moves.len()));
    }
    let by_name: BTreeMap<&str, &ChannelView> =
        snapshot.view.channels.iter().map(|channel| (channel.name.as_str(), channel)).collect();
    let draining: BTreeSet<i64> = snapshot.view.nodes.iter().filter(|node| node.draining).map(|node| node.id).collect();
    let is_for_balance = |mv: &Move| {
        let pinned = by_name.get(mv.channel.as_str()).is_some_and(|channel| channel.pinned == Some(mv.to));
        mv.from.is_some_and(|from| !draining.contains(&from)) && !pinned
    };
    // Drop a rebalancing move whose target rejected the channel. Redirecting it would disrupt it again on every plan.
    plan.moves.retain(|mv| !is_for_balance(mv) || failures.rejection(&mv.channel, mv.to, now).is_none());
    redirect_rejected(&mut plan, &snapshot, failures, now);
    let mut vetoes = BTreeMap::new();
    for mv @ Move { channel, from, to, reason } in &plan.moves {
        let for_balance = is_for_balance(mv);
        let intended = Intended { channel: channel.clone(), from: *from, to: *to, reason: reason.clone(), for_balance };
        if let Err(veto) = interceptors.before(&intended, dry_run) {
            if !dry_run {
                tracing::info!(pchannel = channel, to, veto, "an interceptor rejected an assignment");
            }
            vetoes.insert(channel.clone(), veto);
        }
    }
    ReviewedPlan { policy, plan, vetoes, snapshot }
}

/// Redirects channels that their new node recently rejected. They go to the node with the fewest channels that has not
/// rejected them, if there is one.
fn redirect_rejected(plan: &mut Plan, snapshot: &ClusterSnapshot, failures: &FailureTracker, now: Instant) {
    let is_eligible = |node: &&NodeView| !node.frozen && !node.draining;
    let mut counts: BTreeMap<i64, usize> =
        snapshot.view.nodes.iter().filter(is_eligible).map(|node| (node.id, 0)).collect();
    let target: BTreeMap<&str, i64> = plan.moves.iter().map(|mv| (mv.channel.as_str(), mv.to)).collect();
    for channel in &snapshot.view.channels {
        let owner = target.get(channel.name.as_str()).copied().or(channel.owner);
        if let Some(count) = owner.and_then(|owner| counts.get_mut(&owner)) {
            *count += 1;
        }
    }
    for mv in &mut plan.moves {
        let Some(reason) = failures.rejection(&mv.channel, mv.to, now) else { continue };
        let others = counts.iter().filter(|(id, _)| failures.rejection(&mv.channel, **id, now).is_none());
        let Some(to) = others.min_by_key(|(id, count)| (**count, **id)).map(|(id, _)| *id) else { continue };
        mv.reason = format!("{}; node {} did not take it: {reason}", mv.reason, mv.to);
        if let Some(count) = counts.get_mut(&mv.to) {
            *count = count.saturating_sub(1);
        }
        if let Some(count) = counts.get_mut(&to) {
            *count += 1;
        }
        mv.to = to;
    }
}

impl ReviewedPlan {
    /// Returns the assignments for all moves that were not vetoed.
    pub fn assignments(&self) -> Vec<AssignPChannel> {
        let allowed = self.plan.moves.iter().filter(|mv| !self.vetoes.contains_key(&mv.channel));
        let to_assignment = |mv: &Move| {
            let term = *self.snapshot.terms.get(&mv.channel)?;
            Some(AssignPChannel { name: mv.channel.clone(), term, node: mv.to })
        };
        allowed.filter_map(to_assignment).collect()
    }
}
