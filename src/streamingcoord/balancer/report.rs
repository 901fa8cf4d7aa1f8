//! Converts a plan into the `PlanResponse` shown to operators.

use std::collections::BTreeMap;

use roost_state_machine::pb::roost_streaming::{Move, PlanResponse, PlannedNode};

use super::planning::ReviewedPlan;
use crate::policy::ChannelView;

/// Counts the channels and vchannels of each node.
fn count_by_node<'c>(channels: impl Iterator<Item = (Option<i64>, &'c ChannelView)>) -> BTreeMap<i64, (u32, u32)> {
    let mut counts: BTreeMap<i64, (u32, u32)> = BTreeMap::new();
    for (owner, channel) in channels {
        let Some(owner) = owner else { continue };
        let count = counts.entry(owner).or_default();
        count.0 += 1;
        count.1 = count.1.saturating_add(u32::try_from(channel.collections.len()).unwrap_or(u32::MAX));
    }
    counts
}

pub fn to_proto(reviewed: &ReviewedPlan) -> PlanResponse {
    let ReviewedPlan { policy, plan, vetoes, snapshot } = reviewed;
    let channels = &snapshot.view.channels;
    let targets: BTreeMap<&str, i64> = plan
        .moves
        .iter()
        .filter(|mv| !vetoes.contains_key(&mv.channel))
        .map(|mv| (mv.channel.as_str(), mv.to))
        .collect();
    let before = count_by_node(channels.iter().map(|channel| (channel.owner, channel)));
    let after = |channel: &ChannelView| targets.get(channel.name.as_str()).copied().or(channel.owner);
    let after = count_by_node(channels.iter().map(|channel| (after(channel), channel)));
    let nodes = snapshot.view.nodes.iter().map(|node| {
        let (channels_before, vchannels_before) = before.get(&node.id).copied().unwrap_or_default();
        let (channels_after, vchannels_after) = after.get(&node.id).copied().unwrap_or_default();
        PlannedNode {
            server_id: node.id,
            weight: node.weight,
            load: node.load,
            frozen: node.frozen,
            draining: node.draining,
            suspicion: snapshot.suspects.get(&node.id).cloned().unwrap_or_default(),
            channels_before,
            channels_after,
            vchannels_before,
            vchannels_after,
        }
    });
    let moves = plan.moves.iter().map(|mv| Move {
        channel: mv.channel.clone(),
        from: mv.from.unwrap_or(0),
        to: mv.to,
        reason: mv.reason.clone(),
        veto: vetoes.get(&mv.channel).cloned().unwrap_or_default(),
    });
    PlanResponse {
        policy: (*policy).to_owned(),
        moves: moves.collect(),
        cost_before: plan.cost_before,
        cost_after: plan.cost_after,
        unplaced: plan.unplaced.clone(),
        nodes: nodes.collect(),
        no_rebalance: snapshot.no_rebalance.clone().unwrap_or_default(),
        notes: plan.notes.iter().chain(&snapshot.notes).cloned().collect(),
    }
}
