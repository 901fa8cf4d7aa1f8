//! The channel balancer's plan, as printed by `roostctl channel plan` and `balance`.

use roost_state_machine::pb::roost_streaming::{Move, PlanResponse, PlannedNode};
use serde::Serialize;

use super::non_zero_id;
use crate::exit::one_line;
use crate::output::{Report, format_pairs, or_dash, table};

#[derive(Debug, Serialize)]
pub struct PlanView {
    policy: String,
    moves: Vec<MoveView>,
    cost_before: f64,
    cost_after: f64,
    unplaced: Vec<String>,
    /// Why rebalancing is currently skipped.
    no_rebalance: Option<String>,
    notes: Vec<String>,
    nodes: Vec<NodeView>,
    #[serde(skip)]
    explain: bool,
}

#[derive(Debug, Serialize)]
struct MoveView {
    channel: String,
    from: Option<i64>,
    to: i64,
    reason: String,
    /// Why the move was rejected.
    veto: Option<String>,
}

#[derive(Debug, Serialize)]
struct NodeView {
    node: i64,
    weight: f64,
    load: Option<f64>,
    frozen: bool,
    draining: bool,
    /// Why the balancer avoids the node, although no operator asked for that.
    suspicion: Option<String>,
    channels_before: u32,
    channels_after: u32,
    vchannels_before: u32,
    vchannels_after: u32,
}

fn non_empty(text: String) -> Option<String> {
    (!text.is_empty()).then_some(text)
}

impl PlanView {
    pub fn new(plan: PlanResponse, explain: bool) -> Self {
        let move_view = |proto: Move| MoveView {
            channel: proto.channel,
            from: non_zero_id(proto.from),
            to: proto.to,
            reason: proto.reason,
            veto: non_empty(proto.veto),
        };
        let node_view = |proto: PlannedNode| NodeView {
            node: proto.server_id,
            weight: proto.weight,
            load: proto.load,
            frozen: proto.frozen,
            draining: proto.draining,
            suspicion: non_empty(proto.suspicion),
            channels_before: proto.channels_before,
            channels_after: proto.channels_after,
            vchannels_before: proto.vchannels_before,
            vchannels_after: proto.vchannels_after,
        };
        PlanView {
            policy: plan.policy,
            moves: plan.moves.into_iter().map(move_view).collect(),
            cost_before: plan.cost_before,
            cost_after: plan.cost_after,
            unplaced: plan.unplaced,
            no_rebalance: non_empty(plan.no_rebalance),
            notes: plan.notes,
            nodes: plan.nodes.into_iter().map(node_view).collect(),
            explain,
        }
    }

    fn moves_table(&self) -> String {
        if self.moves.is_empty() {
            return "no channels to move".to_owned();
        }
        let rows = self.moves.iter().map(|step| {
            let mut row = vec![step.channel.clone(), or_dash(step.from), step.to.to_string()];
            if self.explain {
                let veto = step.veto.as_ref().map(|veto| format!(" (refused: {veto})")).unwrap_or_default();
                row.push(one_line(&format!("{}{veto}", step.reason)));
            }
            row
        });
        if self.explain {
            table(&["CHANNEL", "FROM", "TO", "WHY"], rows)
        } else {
            table(&["CHANNEL", "FROM", "TO"], rows)
        }
    }

    fn nodes_table(&self) -> String {
        let rows = self.nodes.iter().map(|node| {
            let state = match (node.draining, node.frozen, &node.suspicion) {
                (true, ..) => "draining".to_owned(),
                (false, _, Some(reason)) => format!("avoided: {}", one_line(reason)),
                (false, true, None) => "frozen".to_owned(),
                (false, false, None) => "-".to_owned(),
            };
            vec![
                node.node.to_string(),
                format!("{:.2}", node.weight),
                or_dash(node.load.map(|load| format!("{load:.2}"))),
                format!("{} -> {}", node.channels_before, node.channels_after),
                format!("{} -> {}", node.vchannels_before, node.vchannels_after),
                state,
            ]
        });
        table(&["NODE", "WEIGHT", "LOAD", "CHANNELS", "VCHANNELS", "STATE"], rows)
    }
}

impl Report for PlanView {
    fn table(&self) -> String {
        if !self.explain {
            return self.moves_table();
        }
        let head = format_pairs(&[
            ("policy", self.policy.clone()),
            ("cost", format!("{:.4} -> {:.4}", self.cost_before, self.cost_after)),
            ("not rebalanced because", or_dash(self.no_rebalance.clone())),
            ("without a node", self.unplaced.len().to_string()),
        ]);
        let notes: String = self.notes.iter().map(|note| format!("\n{}", one_line(note))).collect();
        format!("{head}{notes}\n\n{}\n\n{}", self.moves_table(), self.nodes_table())
    }
}
