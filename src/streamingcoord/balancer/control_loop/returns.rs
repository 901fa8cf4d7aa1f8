//! A channel returns to a previous owner only after that node has closed its old instance.
//!
//! The old instance has forgotten the rows of rejected saves. Its reports carry no term, and it repeats those that are
//! deferred. They must therefore be rejected for good, which they are only while the channel is another node's.

use std::io;
use std::time::Instant;

use futures::future::join_all;
use roost_core::limits;
use roost_core::nodes::streaming::NodeError;
use roost_core::pb::store;
use roost_core::pb::streaming::PChannelInfo;
use roost_core::state::{AssignOrder, View};

use super::LeaderState;

/// A channel under one term, on the node that may have it open.
type Instance = (store::StreamingNode, PChannelInfo);

impl LeaderState<'_> {
    /// Returns the orders whose nodes hold no old instance of the channel. The others count as not taken.
    pub(super) async fn released(&mut self, orders: Vec<AssignOrder>) -> io::Result<Vec<AssignOrder>> {
        let instances = self.old_instances(&orders)?;
        let nodes = &self.balancer.nodes;
        let release = |instance: Option<Instance>| async move {
            let Some((node, channel)) = instance else { return Ok::<(), NodeError>(()) };
            nodes.remove(&node, channel, limits::NODE_STATUS_WAIT).await
        };
        let answers = join_all(instances.into_iter().map(release)).await;
        let mut released = Vec::with_capacity(orders.len());
        for (order, answer) in orders.into_iter().zip(answers) {
            let Err(error) = answer else {
                released.push(order);
                continue;
            };
            tracing::warn!(pchannel = order.name, node = order.node, %error, "channel cannot return to its node yet");
            self.failures.not_taken(&order.name, order.node, Instant::now(), &error.to_string());
        }
        Ok(released)
    }

    fn old_instances(&self, orders: &[AssignOrder]) -> io::Result<Vec<Option<Instance>>> {
        let view = self.leader.view()?;
        orders.iter().map(|order| old_instance(&view, order)).collect()
    }
}

/// Returns the newest earlier term under which the order's node may still hold the channel. Finished moves count too:
/// on a log that fences they end without the answer of a silent owner.
fn old_instance(view: &View<'_>, order: &AssignOrder) -> io::Result<Option<Instance>> {
    let Some(row) = view.pchannel(&order.name)? else { return Ok(None) };
    let instance = |past: store::PChannelTerm| {
        let node = past.node.filter(|node| node.server_id == order.node && past.term < row.term)?;
        Some((node, PChannelInfo { name: order.name.clone(), term: past.term, access_mode: past.access_mode }))
    };
    let earlier = view.pchannel_terms(&order.name)?.into_iter().chain(row.histories.iter().cloned());
    Ok(earlier.filter_map(instance).max_by_key(|(_, channel)| channel.term))
}

#[cfg(test)]
mod tests {
    use roost_core::state::tables::{PCHANNEL_ROWS, PCHANNEL_TERMS};
    use roost_raft::kv::{MemTables, Txn};

    use super::*;

    #[test]
    fn a_node_that_held_the_channel_before_a_finished_move_must_release_it() {
        let tables = MemTables::default();
        let mut txn = Txn::new(&tables);
        let name = "a".to_owned();
        for (term, server_id) in [(2, 1), (3, 2), (4, 1), (5, 3)] {
            let node = Some(store::StreamingNode { server_id, ..Default::default() });
            let past = store::PChannelTerm { term, node: node.clone(), ..Default::default() };
            PCHANNEL_TERMS.put(&mut txn, &(name.clone().into(), term), &past);
            PCHANNEL_ROWS.put(&mut txn, &name, &store::PChannel { term, node, ..Default::default() });
        }
        let terms = [1, 2, 3, 4].map(|node| {
            let order = AssignOrder { name: name.clone(), term: 5, node };
            old_instance(&View::new(&txn), &order).unwrap().map(|(_, channel)| channel.term)
        });
        assert_eq!(terms, [Some(4), Some(3), None, None]);
    }
}
