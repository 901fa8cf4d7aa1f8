//! Probes the target nodes of a plan, so that a WAL is assigned only to a node that has just responded.
//!
//! Once a node has been told to open a WAL, the next owner must wait until that node releases the WAL or loses its
//! session. A node that only Roost cannot reach does neither.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Instant;

use futures::future::join_all;
use roost_state_machine::pb::store::{StreamingNode, WorkerRole};
use roost_state_machine::state::AssignPChannel;
use roost_state_machine::state::cluster::worker;

use super::ControlLoop;

impl ControlLoop<'_> {
    /// Returns the assignments whose target nodes respond, and records the others as failed.
    pub(super) async fn filter_reachable(
        &mut self,
        mut assignments: Vec<AssignPChannel>,
    ) -> io::Result<Vec<AssignPChannel>> {
        let targets = self.targets(&assignments)?;
        let results = join_all(targets.iter().map(|node| self.balancer.deps.nodes.status(node))).await;
        let failed = targets.iter().zip(results).filter_map(|(node, result)| Some((node.server_id, result.err()?)));
        let unreachable: BTreeMap<i64, String> = failed.map(|(node, error)| (node, error.to_string())).collect();
        let now = Instant::now();
        for (node, reason) in &unreachable {
            tracing::warn!(node, reason, "node gets no channel, because it does not answer");
            self.failures.record_unreachable(*node, now, reason);
        }
        assignments.retain(|assign| {
            let reason = unreachable.get(&assign.node);
            reason.inspect(|reason| self.failures.record_failure(&assign.name, assign.node, now, reason)).is_none()
        });
        Ok(assignments)
    }

    fn targets(&self, assignments: &[AssignPChannel]) -> io::Result<Vec<StreamingNode>> {
        let view = self.leader.view()?;
        let ids: BTreeSet<i64> = assignments.iter().map(|assign| assign.node).collect();
        let mut targets = Vec::new();
        for id in ids {
            let row = worker::find(view.as_ref(), id, WorkerRole::StreamingNode)?;
            targets.extend(row.map(|worker| StreamingNode { server_id: worker.id, address: worker.address }));
        }
        Ok(targets)
    }
}
