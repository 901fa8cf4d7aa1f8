//! A layout of channels (`items`) on nodes, and its cost. Each node should have its share of the pchannels and
//! vchannels. Channels of the same collections should be apart. Each channel should stay where it was, on a node with
//! the preferred labels. Channels and nodes are identified by their indexes in the layout.
//!
//! The cost is a weighted sum, with weights from the settings:
//! - for each node, `pchannels * ((count - share) / share)^2`, and the same for its vchannels;
//! - for each pair of channels on one node, `affinity` times the similarity of their collections;
//! - for each channel, `labels` times the fraction of the preferred labels that its node lacks;
//! - for each channel, `former` times a penalty that is lower the more recently its node owned it.
//!
//! The last two are divided by the number of channels.

use std::collections::BTreeMap;

use super::affinity::neighbours;
use super::{ChannelView, ClusterView, NodeView, Settings, Weights};

/// Limits of a node's relative capacity: a node counts for a hundredth to a hundred times the average.
const WEIGHT_MIN: f64 = 0.01;
const WEIGHT_MAX: f64 = 100.0;
/// The reported load changes a node's share at most by this factor, whatever its weight is.
const LOAD_FACTOR_MIN: f64 = 0.1;
const LOAD_FACTOR_MAX: f64 = 10.0;

/// What a plan may do with a channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mobility {
    /// The channel has no owner that can keep it, so it goes to the best node.
    Free,
    /// The channel has an owner, but rebalancing may move it.
    Movable,
    /// The channel stays, or goes to the node that an operator chose.
    Fixed,
}

#[derive(Debug)]
pub struct LayoutChannel {
    /// The channel's index in the view.
    pub index: usize,
    pub vchannels: f64,
    /// The current owner, if the channel may stay there.
    pub owner: Option<usize>,
    /// The node that the layout gives the channel to.
    pub node: Option<usize>,
    pub mobility: Mobility,
    /// The index and similarity of each channel that shares collections with this one.
    similar: Vec<(u32, f64)>,
    /// Current and previous owners, newest first. The newest gets a full discount on [`Weights::former`], the next one
    /// half, then a quarter, and so on.
    former: Vec<usize>,
}

/// A node that accepts channels, with its current counts and its fair shares.
#[derive(Debug)]
pub struct LayoutNode {
    pub id: i64,
    pub channels: f64,
    pub vchannels: f64,
    pub channel_share: f64,
    pub vchannel_share: f64,
    /// Explains the node's share to operators, if the share differs from the average.
    pub note: String,
    /// The cost of each channel on this node for the preferred labels that the node lacks.
    pub label_cost: f64,
    /// Weight / share^2, so that computing a change of cost needs no division.
    channel_factor: f64,
    vchannel_factor: f64,
}

/// Channels, nodes, and which channel is on which node.
#[derive(Debug)]
pub struct Layout {
    pub nodes: Vec<LayoutNode>,
    pub items: Vec<LayoutChannel>,
    affinity_weight: f64,
    move_weight: f64,
}

/// Returns the channels that may be placed on the `eligible` nodes, all without a node.
fn layout_channels(view: &ClusterView, eligible: &[&NodeView], weights: Weights) -> Vec<LayoutChannel> {
    let index_of = |id: i64| eligible.binary_search_by_key(&id, |node| node.id).ok();
    let is_frozen = |id: i64| view.nodes.iter().any(|node| node.id == id && node.frozen && !node.draining);
    let mut items = Vec::with_capacity(view.channels.len());
    for (index, channel) in view.channels.iter().enumerate() {
        let owner = channel.owner.and_then(index_of);
        let pinned = channel.pinned.and_then(index_of);
        if pinned.is_none() && channel.owner.is_some_and(is_frozen) {
            continue;
        }
        let mobility = match (pinned, owner) {
            (Some(_), _) => Mobility::Fixed,
            (None, None) => Mobility::Free,
            (None, Some(_)) if channel.movable => Mobility::Movable,
            (None, Some(_)) => Mobility::Fixed,
        };
        let vchannels = channel.collections.len() as f64;
        let former = if weights.former == 0.0 { Vec::new() } else { owner_history(owner, &channel.former, index_of) };
        items.push(LayoutChannel { index, vchannels, owner, node: None, mobility, similar: Vec::new(), former });
    }
    if weights.affinity != 0.0 {
        let collections = |item: &LayoutChannel| view.channels[item.index].collections.as_slice();
        let lists = neighbours(&items.iter().map(collections).collect::<Vec<_>>());
        for (item, lists) in items.iter_mut().zip(lists) {
            item.similar = lists;
        }
    }
    items
}

impl Layout {
    /// Creates the current layout. It leaves out the channels of frozen nodes, and nodes that take no channels.
    pub fn new(view: &ClusterView, settings: &Settings) -> Self {
        let weights = settings.weights;
        let eligible: Vec<&NodeView> = view.nodes.iter().filter(|node| !node.frozen && !node.draining).collect();
        let items = layout_channels(view, &eligible, weights);
        let vchannels: f64 = items.iter().map(|item| item.vchannels).sum();
        let shares = shares(&eligible, weights.load, weights.capacity);
        let build_node = |(node, share): (&&NodeView, f64)| {
            let channel_share = items.len() as f64 * share;
            let vchannel_share = vchannels * share;
            let factor = |weight: f64, share: f64| if share > 0.0 { weight / (share * share) } else { 0.0 };
            LayoutNode {
                id: node.id,
                channels: 0.0,
                vchannels: 0.0,
                channel_share,
                vchannel_share,
                note: format_share_note(node, &weights),
                label_cost: weights.labels * missing_label_ratio(node, &settings.preferred_labels)
                    / items.len().max(1) as f64,
                channel_factor: factor(weights.pchannels, channel_share),
                vchannel_factor: factor(weights.vchannels, vchannel_share),
            }
        };
        let nodes = eligible.iter().zip(shares).map(build_node).collect();
        let move_weight = weights.former / items.len().max(1) as f64;
        let mut layout = Layout { nodes, items, affinity_weight: weights.affinity, move_weight };
        for item in 0..layout.items.len() {
            layout.assign(item, layout.items[item].owner);
        }
        layout
    }

    /// Puts a channel on a node, or takes it off its node.
    pub fn assign(&mut self, item: usize, node: Option<usize>) {
        let vchannels = self.items[item].vchannels;
        let from = self.items[item].node;
        for (index, sign) in [(from, -1.0), (node, 1.0)] {
            if let Some(slot) = index.map(|index| &mut self.nodes[index]) {
                slot.channels += sign;
                slot.vchannels += sign * vchannels;
            }
        }
        self.items[item].node = node;
    }

    pub fn cost(&self) -> f64 {
        let node_cost = |slot: &LayoutNode| {
            let channels = slot.channels - slot.channel_share;
            let vchannels = slot.vchannels - slot.vchannel_share;
            slot.channel_factor * channels * channels + slot.vchannel_factor * vchannels * vchannels
        };
        let similarity = |item: &LayoutChannel| -> f64 {
            let is_colocated =
                |(other, _): &&(u32, f64)| item.node.is_some() && self.items[*other as usize].node == item.node;
            item.similar.iter().filter(is_colocated).map(|(_, similarity)| similarity).sum()
        };
        // Each pair was counted twice.
        let pairs = self.items.iter().map(similarity).sum::<f64>() / 2.0;
        let placement_costs = self.items.iter().filter_map(|item| Some(self.placement_cost(item, item.node?)));
        self.nodes.iter().map(node_cost).sum::<f64>() + self.affinity_weight * pairs + placement_costs.sum::<f64>()
    }

    /// Returns the cost of a channel on a node, independent of the other channels there.
    fn placement_cost(&self, item: &LayoutChannel, node: usize) -> f64 {
        self.nodes[node].label_cost + self.move_cost(item, item.former.iter().position(|former| *former == node))
    }

    /// Returns the cost of moving to a node; `rank` is that node's position in the channel's owner history.
    fn move_cost(&self, item: &LayoutChannel, rank: Option<usize>) -> f64 {
        let discount = rank.map_or(0.0, |rank| 0.5_f64.powi(i32::try_from(rank).unwrap_or(i32::MAX)));
        if item.former.is_empty() { 0.0 } else { self.move_weight * (1.0 - discount) }
    }

    /// Returns the number of channels that share collections with this one.
    pub fn neighbour_count(&self, item: usize) -> usize {
        self.items[item].similar.len()
    }

    /// Returns how many channels on this node share collections with the given one.
    pub fn colocated_count(&self, item: &LayoutChannel, node: usize) -> usize {
        item.similar.iter().filter(|(other, _)| self.items[*other as usize].node == Some(node)).count()
    }

    /// Whether the node had the channel before its current owner, or was the last to have it.
    pub fn was_on(item: &LayoutChannel, node: usize) -> bool {
        item.owner != Some(node) && item.former.contains(&node)
    }

    /// Computes, for each node, the part of the channel's cost that does not depend on channel counts: the placement
    /// cost plus the similarity to the node's other channels.
    pub fn preference_costs(&self, item: usize, by_node: &mut Vec<f64>) {
        by_node.clear();
        let base_cost = self.move_cost(&self.items[item], None);
        by_node.extend(self.nodes.iter().map(|slot| slot.label_cost + base_cost));
        for (rank, node) in self.items[item].former.iter().enumerate() {
            by_node[*node] += self.move_cost(&self.items[item], Some(rank)) - base_cost;
        }
        for (other, similarity) in &self.items[item].similar {
            if let Some(node) = self.items[*other as usize].node {
                by_node[node] += self.affinity_weight * similarity;
            }
        }
    }

    /// Returns the value of [`Layout::preference_costs`] for one node.
    pub fn preference_cost(&self, item: usize, node: usize) -> f64 {
        let is_on_node = |(other, _): &&(u32, f64)| self.items[*other as usize].node == Some(node);
        let total = self.items[item].similar.iter().filter(is_on_node).map(|(_, similarity)| similarity).sum::<f64>();
        self.placement_cost(&self.items[item], node) + self.affinity_weight * total
    }

    /// Returns the cost of having these two channels on one node.
    pub fn pair_cost(&self, item: usize, other: usize) -> f64 {
        let similar = &self.items[item].similar;
        similar
            .binary_search_by_key(&(other as u32), |(index, _)| *index)
            .map_or(0.0, |at| self.affinity_weight * similar[at].1)
    }

    /// Returns the cost change, excluding similarity, if a node's channel and vchannel counts change by these amounts.
    pub fn balance_delta(&self, node: usize, channels: f64, vchannels: f64) -> f64 {
        let slot = &self.nodes[node];
        slot.channel_factor * channels * (2.0 * (slot.channels - slot.channel_share) + channels)
            + slot.vchannel_factor * vchannels * (2.0 * (slot.vchannels - slot.vchannel_share) + vchannels)
    }
}

/// Returns a channel's current and previous owners, newest first, as indexes into the eligible nodes.
fn owner_history(owner: Option<usize>, former: &[i64], index_of: impl Fn(i64) -> Option<usize>) -> Vec<usize> {
    let mut owners: Vec<usize> = owner.into_iter().collect();
    for node in former.iter().filter_map(|id| index_of(*id)) {
        if !owners.contains(&node) {
            owners.push(node);
        }
    }
    owners
}

/// Returns the fraction of the preferred labels that a node lacks.
fn missing_label_ratio(node: &NodeView, preferred: &BTreeMap<String, String>) -> f64 {
    let missing = preferred.iter().filter(|(label, value)| node.labels.get(*label) != Some(value)).count();
    missing as f64 / preferred.len().max(1) as f64
}

/// Explains what a node's share is based on.
fn format_share_note(node: &NodeView, weights: &Weights) -> String {
    let capacity = (weights.capacity != 0.0 && node.weight != 1.0).then(|| format!("capacity {:.2}", node.weight));
    let load = load(node).filter(|_| weights.load != 0.0).map(|load| format!("load {load:.2}"));
    let parts: Vec<String> = capacity.into_iter().chain(load).collect();
    if parts.is_empty() { String::new() } else { format!(" ({})", parts.join(", ")) }
}

/// Returns the fraction of all channels that each node should have; the sum is 1.0.
fn shares(eligible: &[&NodeView], load_weight: f64, capacity_weight: f64) -> Vec<f64> {
    let reported: Vec<f64> = eligible.iter().filter_map(|node| load(node)).collect();
    let average = reported.iter().sum::<f64>() / reported.len().max(1) as f64;
    let share = |node: &&NodeView| {
        let capacity = if node.weight.is_finite() { node.weight.clamp(WEIGHT_MIN, WEIGHT_MAX) } else { 1.0 };
        let weight = (1.0 + capacity_weight * (capacity - 1.0)).clamp(WEIGHT_MIN, WEIGHT_MAX);
        let excess = load(node).map_or(0.0, |load| load - average);
        weight * (1.0 - load_weight * excess).clamp(LOAD_FACTOR_MIN, LOAD_FACTOR_MAX)
    };
    let shares: Vec<f64> = eligible.iter().map(share).collect();
    let sum: f64 = shares.iter().sum();
    shares.into_iter().map(|share| share / sum).collect()
}

fn load(node: &NodeView) -> Option<f64> {
    node.load.filter(|load| load.is_finite()).map(|load| load.clamp(0.0, 1.0))
}

/// Whether a live node has the channel.
pub fn is_served(view: &ClusterView, channel: &ChannelView) -> bool {
    channel.owner.is_some_and(|owner| view.nodes.binary_search_by_key(&owner, |node| node.id).is_ok())
}
