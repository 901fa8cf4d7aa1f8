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

impl LeaderState<'_> {
    /// Returns the orders whose nodes hold no old instance of the channel. The others count as not taken.
    pub(super) async fn released(&mut self, orders: Vec<AssignOrder>) -> io::Result<Vec<AssignOrder>> {
        let instances = self.old_instances(&orders)?;
        let nodes = &self.balancer.nodes;
        let release = |instance: Option<(store::StreamingNode, PChannelInfo)>| async move {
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

    /// Returns for each order the older term under which its node may hold the channel.
    fn old_instances(&self, orders: &[AssignOrder]) -> io::Result<Vec<Option<(store::StreamingNode, PChannelInfo)>>> {
        let view = self.balancer.replica.view()?;
        let view = View::new(view.as_ref());
        let mut instances = Vec::with_capacity(orders.len());
        for order in orders {
            let of_node = |past: store::PChannelTerm| {
                let node = past.node.filter(|node| node.server_id == order.node)?;
                Some((node, PChannelInfo { name: order.name.clone(), term: past.term, access_mode: past.access_mode }))
            };
            instances.push(view.pchannel(&order.name)?.and_then(|row| row.histories.into_iter().find_map(of_node)));
        }
        Ok(instances)
    }
}
