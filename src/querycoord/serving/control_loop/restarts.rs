//! Holds back the restart of a delegator until new reports confirm its cause. Nodes report at different times, so a
//! healthy delegator may seem to have a route to a copy that its worker lacks. Searches fail during a restart.

use std::collections::BTreeMap;
use std::time::Instant;

use super::super::node::Node;
use super::super::plan::{Plan, Restart};
use super::LeaderState;

/// The restarts of a collection's last plan, and since when all plans have had them.
pub(super) type Suspicions = BTreeMap<Restart, Instant>;

impl LeaderState<'_> {
    /// Removes a restart from the plan unless both nodes were asked after it was first planned.
    pub(super) fn hold_back_restarts(&mut self, id: i64, made: &mut Plan) {
        let Some(known) = self.known.get_mut(&id) else { return };
        let earlier = std::mem::take(&mut known.suspicions);
        for restart in std::mem::take(&mut made.restarts) {
            let nodes = [restart.worker, restart.order.callee()];
            let since = earlier.get(&restart).copied().unwrap_or_else(|| {
                nodes.iter().for_each(|node| self.nodes.get_mut(node).into_iter().for_each(Node::refresh_soon));
                Instant::now()
            });
            let confirms = |node: &i64| self.nodes.get(node).is_some_and(|node| node.last_asked > Some(since));
            if !nodes.iter().all(confirms) {
                made.orders.retain(|order| *order != restart.order);
            }
            known.suspicions.insert(restart, since);
        }
    }
}
