//! The channel balancer's plan, as printed by `roostctl channel plan` and `balance`.

use roost_state_machine::pb::roost_streaming::{Move, PlanResponse, PlannedNode};
use serde::Serialize;

use crate::data::{non_empty, non_zero};
use crate::exit::one_line;
use crate::output::{Report, format_pairs, or_dash, table};

#[derive(Debug, Serialize)]
pub struct PlanView {
    policy: String,
    moves: Vec<Move>,
    cost_before: f64,
    cost_after: f64,
    unplaced: Vec<String>,
    /// Why rebalancing is currently skipped.
    no_rebalance: Option<String>,
    notes: Vec<String>,
    nodes: Vec<PlannedNode>,
    #[serde(skip)]
    explain: bool,
}

impl PlanView {
    pub fn new(plan: PlanResponse, explain: bool) -> Self {
        PlanView {
            policy: plan.policy,
            moves: plan.moves,
            cost_before: plan.cost_before,
            cost_after: plan.cost_after,
            unplaced: plan.unplaced,
            no_rebalance: non_empty(plan.no_rebalance),
            notes: plan.notes,
            nodes: plan.nodes,
            explain,
        }
    }

    fn moves_table(&self) -> String {
        if self.moves.is_empty() {
            return "no channels to move".to_owned();
        }
        let rows = self.moves.iter().map(|step| {
            let mut row = vec![step.channel.clone(), or_dash(non_zero(step.from)), step.to.to_string()];
            if self.explain {
                let veto = non_empty(step.veto.clone()).map(|veto| format!(" (refused: {veto})")).unwrap_or_default();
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
            let state = match non_empty(node.suspicion.clone()) {
                _ if node.draining => "draining".to_owned(),
                Some(reason) => format!("avoided: {}", one_line(&reason)),
                None if node.frozen => "frozen".to_owned(),
                None => "-".to_owned(),
            };
            vec![
                node.server_id.to_string(),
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
