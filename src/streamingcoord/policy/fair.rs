//! The two built-in policies. Both run the same search with different weights.

use super::layout::{Layout, LayoutChannel, LayoutNode, Mobility, is_served};
use super::search::{self, RebalanceOutcome};
use super::{ClusterView, Move, Plan, Policy, Settings, Weights};

/// `vchannelFair`, the default: balances pchannels and vchannels by capacity and load, and separates channels that
/// serve the same collections. The cost of a layout is that of Milvus' policy of this name. Nodes that lack preferred
/// labels or never had the channel cost extra.
#[derive(Clone, Copy, Debug)]
pub struct VChannelFair;

/// `pchannelCountFair`: the numbers of pchannels differ by at most one. It ignores all weights and the tolerance.
#[derive(Clone, Copy, Debug)]
pub struct PChannelCountFair;

impl Policy for VChannelFair {
    fn name(&self) -> &'static str {
        "vchannelFair"
    }

    fn plan(&self, view: &ClusterView, settings: &Settings) -> Plan {
        plan(view, settings)
    }
}

impl Policy for PChannelCountFair {
    fn name(&self) -> &'static str {
        "pchannelCountFair"
    }

    fn plan(&self, view: &ClusterView, settings: &Settings) -> Plan {
        plan(view, &Settings { tolerance: 0.0, weights: Weights::OF_PCHANNELS, ..settings.clone() })
    }
}

fn plan(view: &ClusterView, settings: &Settings) -> Plan {
    let mut layout = Layout::new(view, settings);
    if layout.nodes.is_empty() {
        let unserved = view.channels.iter().filter(|channel| !is_served(view, channel));
        return Plan { unplaced: unserved.map(|channel| channel.name.clone()).collect(), ..Plan::default() };
    }
    let cost_before = layout.cost();
    let describe_all = |layout: &Layout| layout.nodes.iter().map(describe_node).collect::<Vec<_>>();
    let before = describe_all(&layout);
    for item in 0..layout.items.len() {
        let pinned = view.channels[layout.items[item].index].pinned;
        if let Some(node) = pinned.and_then(|id| layout.nodes.iter().position(|slot| slot.id == id)) {
            layout.assign(item, Some(node));
        }
    }
    search::place_unowned(&mut layout);
    let outcome = if settings.allow_rebalance {
        search::rebalance(&mut layout, settings.tolerance, settings.max_step)
    } else {
        RebalanceOutcome::default()
    };
    let cost_after = layout.cost();
    let after = describe_all(&layout);
    let explainer = PlanExplainer { view, settings, layout: &layout, before, after, cost_before, cost_after };
    let moves = layout.items.iter().filter_map(|item| explainer.build_move(item)).collect();
    let notes = explainer.notes(outcome);
    // Every channel in the layout has a node; the others stay where they are.
    Plan { moves, cost_before, cost_after, unplaced: Vec::new(), notes }
}

/// Describes a node's channel counts relative to its fair share.
fn describe_node(node: &LayoutNode) -> String {
    let LayoutNode { id, channels, channel_share, vchannels, vchannel_share, note: share_note, .. } = node;
    format!(
        "node {id} has {channels} of {channel_share:.2} pchannels and {vchannels} of {vchannel_share:.2} \
         vchannels{share_note}"
    )
}

/// Builds the reasons and notes that operators see in a plan.
struct PlanExplainer<'a> {
    view: &'a ClusterView,
    settings: &'a Settings,
    layout: &'a Layout,
    /// The description of each node before and after the plan.
    before: Vec<String>,
    after: Vec<String>,
    cost_before: f64,
    cost_after: f64,
}

impl PlanExplainer<'_> {
    fn build_move(&self, item: &LayoutChannel) -> Option<Move> {
        let to = item.node.filter(|_| item.node != item.owner)?;
        let channel = &self.view.channels[item.index];
        let from = channel.owner.filter(|_| is_served(self.view, channel));
        let id = self.layout.nodes[to].id;
        let after = &self.after[to];
        let mut reason = match (from, item.owner) {
            _ if channel.pinned == Some(id) => format!("an operator pinned it to node {id}"),
            (None, _) => format!("no live node has it; with this plan {after}"),
            (Some(from), None) => format!("node {from} is draining; with this plan {after}"),
            (Some(_), Some(owner)) => {
                let PlanExplainer { cost_before, cost_after, .. } = self;
                let before = &self.before[owner];
                format!("balance: now {before}; with this plan {after}; cost {cost_before:.4} to {cost_after:.4}")
            }
        };
        if item.mobility != Mobility::Fixed {
            reason.extend(self.secondary_reasons(item, to));
        }
        Some(Move { channel: channel.name.clone(), from, to: id, reason })
    }

    /// Lists the secondary factors for or against the target node.
    fn secondary_reasons(&self, item: &LayoutChannel, to: usize) -> Vec<String> {
        let mut reasons = Vec::new();
        let node = &self.layout.nodes[to];
        if Layout::was_on(item, to) {
            reasons.push("; it had the channel before".to_owned());
        }
        if self.settings.weights.labels > 0.0 && !self.settings.preferred_labels.is_empty() {
            let labels = if node.label_cost > 0.0 { "lacks preferred labels" } else { "has the preferred labels" };
            reasons.push(format!("; it {labels}"));
        }
        match self.layout.colocated_count(item, to) {
            0 => {}
            count => reasons.push(format!("; {count} of its channels serve the same collections")),
        }
        reasons
    }

    /// Explains why the plan moves no more channels.
    fn notes(&self, outcome: RebalanceOutcome) -> Vec<String> {
        let Settings { tolerance, max_step, allow_rebalance, .. } = self.settings;
        let mut notes = Vec::new();
        if *allow_rebalance && outcome.moved >= *max_step {
            notes.push(format!("no more than {max_step} channels are moved for balance at once"));
        }
        if outcome.gain > 0.0 {
            let gain = outcome.gain;
            notes.push(format!("more moves would lower the cost by {gain:.4}, not above the tolerance of {tolerance}"));
        }
        for node in self.view.nodes.iter().filter(|node| node.frozen && !node.draining) {
            let count = self.view.channels.iter().filter(|channel| channel.owner == Some(node.id)).count();
            notes.push(format!("node {} is frozen: it keeps its {count} channels and gets no others", node.id));
        }
        notes
    }
}
