//! A log goes only to a node that has just answered.
//!
//! Once a node was told to open a log, the next owner waits until this node has released it or lost its session. A node
//! that Roost cannot reach does neither.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Instant;

use futures::future::join_all;
use roost_core::pb::store::{StreamingNode, WorkerRole};
use roost_core::state::{AssignOrder, worker};

use super::LeaderState;

impl LeaderState<'_> {
    /// Returns the orders whose nodes answer. The others count as not taken.
    pub(super) async fn reachable(&mut self, mut orders: Vec<AssignOrder>) -> io::Result<Vec<AssignOrder>> {
        let targets = self.targets(&orders)?;
        let answers = join_all(targets.iter().map(|node| self.balancer.nodes.status(node))).await;
        let failed = targets.iter().zip(answers).filter_map(|(node, answer)| Some((node.server_id, answer.err()?)));
        let silent: BTreeMap<i64, String> = failed.map(|(node, error)| (node, error.to_string())).collect();
        let now = Instant::now();
        for (node, why) in &silent {
            tracing::warn!(node, why, "node gets no channel, because it does not answer");
            self.failures.unreachable(*node, now, why);
        }
        orders.retain(|order| {
            let why = silent.get(&order.node);
            why.inspect(|why| self.failures.not_taken(&order.name, order.node, now, why)).is_none()
        });
        Ok(orders)
    }

    fn targets(&self, orders: &[AssignOrder]) -> io::Result<Vec<StreamingNode>> {
        let view = self.leader.view()?;
        let ids: BTreeSet<i64> = orders.iter().map(|order| order.node).collect();
        let mut targets = Vec::new();
        for id in ids {
            let found = worker::find(view.as_ref(), id, WorkerRole::StreamingNode)?;
            targets.extend(found.map(|worker| StreamingNode { server_id: worker.id, address: worker.address }));
        }
        Ok(targets)
    }
}
