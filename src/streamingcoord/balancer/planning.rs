//! Turns a policy's plan into orders: avoids nodes that rejected a channel, and calls the interceptors.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use roost_core::state::AssignOrder;

use super::failures::Failures;
use super::interceptor::{Intended, Interceptors};
use super::snapshot::ClusterSnapshot;
use crate::policy::{ChannelView, Move, NodeView, Plan};

/// A plan after the interceptors were called.
pub struct Planned {
    pub policy: &'static str,
    pub plan: Plan,
    /// The reasons for rejected moves, by channel.
    pub vetoes: BTreeMap<String, String>,
    pub picture: ClusterSnapshot,
}

/// Applies recent failures and interceptors to a policy's plan. With `dry` nothing will be ordered.
pub fn examined(
    policy: &'static str,
    mut plan: Plan,
    picture: ClusterSnapshot,
    failures: &Failures,
    interceptors: &Interceptors,
    now: Instant,
    dry: bool,
) -> Planned {
    let planned = plan.moves.len();
    plan.moves.retain(|one| !failures.waits(&one.channel, now));
    if plan.moves.len() < planned {
        plan.notes.push(format!("{} channels wait before they are assigned again", planned - plan.moves.len()));
    }
    let by_name: BTreeMap<&str, &ChannelView> =
        picture.view.channels.iter().map(|channel| (channel.name.as_str(), channel)).collect();
    let draining: BTreeSet<i64> = picture.view.nodes.iter().filter(|node| node.draining).map(|node| node.id).collect();
    let is_for_balance = |one: &Move| {
        let pinned = by_name.get(one.channel.as_str()).is_some_and(|channel| channel.pinned == Some(one.to));
        one.from.is_some_and(|from| !draining.contains(&from)) && !pinned
    };
    // At a third node such a channel would be interrupted for nothing, again with each plan.
    plan.moves.retain(|one| !is_for_balance(one) || failures.refused(&one.channel, one.to, now).is_none());
    avoid_refused(&mut plan, &picture, failures, now);
    let mut vetoes = BTreeMap::new();
    for one @ Move { channel, from, to, reason } in &plan.moves {
        let for_balance = is_for_balance(one);
        let intended = Intended { channel: channel.clone(), from: *from, to: *to, reason: reason.clone(), for_balance };
        if let Err(veto) = interceptors.before(&intended, dry) {
            if !dry {
                tracing::info!(pchannel = channel, to, veto, "an interceptor rejected an assignment");
            }
            vetoes.insert(channel.clone(), veto);
        }
    }
    Planned { policy, plan, vetoes, picture }
}

/// Redirects channels that their new node recently rejected. They go to the node with the fewest channels that has not
/// rejected them, if there is one.
fn avoid_refused(plan: &mut Plan, picture: &ClusterSnapshot, failures: &Failures, now: Instant) {
    let may_take = |node: &&NodeView| !node.frozen && !node.draining;
    let mut counts: BTreeMap<i64, usize> =
        picture.view.nodes.iter().filter(may_take).map(|node| (node.id, 0)).collect();
    let target: BTreeMap<&str, i64> = plan.moves.iter().map(|one| (one.channel.as_str(), one.to)).collect();
    for channel in &picture.view.channels {
        let owner = target.get(channel.name.as_str()).copied().or(channel.owner);
        if let Some(count) = owner.and_then(|owner| counts.get_mut(&owner)) {
            *count += 1;
        }
    }
    for one in &mut plan.moves {
        let Some(why) = failures.refused(&one.channel, one.to, now) else { continue };
        let others = counts.iter().filter(|(id, _)| failures.refused(&one.channel, **id, now).is_none());
        let Some(to) = others.min_by_key(|(id, count)| (**count, **id)).map(|(id, _)| *id) else { continue };
        one.reason = format!("{}; node {} did not take it: {why}", one.reason, one.to);
        if let Some(count) = counts.get_mut(&one.to) {
            *count = count.saturating_sub(1);
        }
        if let Some(count) = counts.get_mut(&to) {
            *count += 1;
        }
        one.to = to;
    }
}

impl Planned {
    /// Returns the orders for all moves that were not rejected.
    pub fn orders(&self) -> Vec<AssignOrder> {
        let allowed = self.plan.moves.iter().filter(|one| !self.vetoes.contains_key(&one.channel));
        let order = |one: &Move| {
            let term = *self.picture.terms.get(&one.channel)?;
            Some(AssignOrder { name: one.channel.clone(), term, node: one.to })
        };
        allowed.filter_map(order).collect()
    }
}
