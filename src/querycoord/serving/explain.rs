//! Converts a plan into a human-readable `PlanLoadResponse` for operators.

use std::collections::BTreeMap;

use roost_state_machine::pb::serving::{Placement, PlanLoadResponse, Score};

use super::action::{Action, LoadCause};
use super::layout::{self, AssignReason};
use super::plan::LoadPlan;
use super::replica_nodes::ReplicaNodes;
use super::target::QueryTarget;

const SERVED: &str = "served";
const LOADING: &str = "loading";
const MISSING: &str = "missing";

pub fn explain(
    target: &QueryTarget,
    replica_nodes: &[ReplicaNodes],
    owners: &BTreeMap<String, i64>,
    plan: &LoadPlan,
) -> PlanLoadResponse {
    let names = target.channels.keys().collect::<Vec<_>>();
    let mut response = PlanLoadResponse::default();
    for ((nodes, layout), delegators) in replica_nodes.iter().zip(&plan.layouts).zip(&plan.delegators) {
        let replica = nodes.replica;
        for &name in &names {
            let new_node = plan.actions.iter().find_map(|action| match action {
                Action::Watch { channel, node, replica: id } if channel == name && *id == replica => Some(*node),
                _ => None,
            });
            let (node, state, role) = match (new_node, delegators.iter().find(|(channel, ..)| channel == name)) {
                (Some(node), _) => (node, LOADING, "would become the delegator"),
                (None, Some((_, node, true))) => (*node, SERVED, "is the delegator"),
                (None, Some((_, node, false))) => (*node, LOADING, "is the delegator, but not ready"),
                (None, None) => (0, MISSING, "has no delegator yet"),
            };
            let reason = match owners.get(name) {
                Some(owner) if *owner == node => format!("{role}; it owns the WAL"),
                Some(owner) => format!("{role}; node {owner} owns the WAL"),
                None => role.to_owned(),
            };
            let channel = name.clone();
            let state = state.to_owned();
            response.channels.push(Placement { replica, channel, node, reason, state, ..Placement::default() });
        }
        response.segments.extend(layout.assignments.iter().map(|p| Placement {
            replica,
            channel: names[p.channel].clone(),
            segment: p.segment,
            rows: p.rows,
            node: p.worker.map(|pos| layout.workers[pos].id).or(p.route).unwrap_or(0),
            reason: reason(p),
            state: state(p).to_owned(),
        }));
        response.scores.extend(layout.workers.iter().map(|worker| Score {
            replica,
            node: worker.id,
            score: layout.score(worker),
            segments: worker.own.segments,
            rows: worker.own.rows,
            all_rows: worker.own.rows.saturating_add(worker.others.rows),
            channel: worker.channel.map(|pos| names[pos].clone()).unwrap_or_default(),
        }));
    }
    response
}

fn state(assignment: &layout::Assignment) -> &'static str {
    match assignment.reason {
        AssignReason::Loaded => SERVED,
        AssignReason::Needed(LoadCause::Missing) => MISSING,
        AssignReason::Needed(_) if assignment.worker.is_none() && assignment.route.is_none() => MISSING,
        _ => LOADING,
    }
}

fn reason(assignment: &layout::Assignment) -> String {
    let from = assignment.route.unwrap_or(0);
    match assignment.reason {
        AssignReason::Loaded => "has it".to_owned(),
        AssignReason::Loading => "is loading it".to_owned(),
        AssignReason::Needed(_) if assignment.worker.is_none() => "no node of the replica takes it".to_owned(),
        AssignReason::Needed(LoadCause::Missing) => "lowest score; searches miss it".to_owned(),
        AssignReason::Needed(LoadCause::Drain) => format!("lowest score; it must leave node {from}"),
        AssignReason::Needed(_) => "lowest score".to_owned(),
        AssignReason::Isolated => format!("moves from node {from}, which serves another channel"),
        AssignReason::Reindexed => format!("moves from node {from}, which cannot replace its index"),
        AssignReason::Balanced { gain, cost } => format!("moves from node {from}: gains {gain:.1}, costs {cost:.1}"),
    }
}
