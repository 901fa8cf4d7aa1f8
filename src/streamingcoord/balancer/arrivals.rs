//! Balancing rules for newly started nodes. Nodes that start together register one by one. Without these rules the
//! first would get all channels, and the minimum interval between moves would keep them there for minutes.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::policy::{ChannelView, ClusterView};

/// How long after the first registration to wait for the node count to reach the number of previous owners.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(2);
/// How long after the latest registration to wait for another node, if the channels have never been assigned.
const FIRST_START_DELAY: Duration = Duration::from_millis(250);
/// Nodes that register within this window count as having started together.
const SAME_START_WINDOW: Duration = Duration::from_secs(10);
/// How long a node counts as new. Moves to it must first wait for the other nodes to recover their WALs.
const NEW_NODE_AGE_MAX: Duration = Duration::from_secs(60);

/// The age and channel count of each live node.
pub struct NodeArrivals {
    nodes: BTreeMap<i64, NodeInfo>,
}

struct NodeInfo {
    age: Duration,
    is_eligible: bool,
    channels: usize,
}

impl NodeArrivals {
    /// `registered_ms` returns a node's registration time. If that is ahead of this leader's clock, the node is old.
    pub fn new(view: &ClusterView, registered_ms: impl Fn(i64) -> u64) -> Self {
        let mut nodes = BTreeMap::new();
        for node in &view.nodes {
            let age = view.now_ms.checked_sub(registered_ms(node.id)).map_or(Duration::MAX, Duration::from_millis);
            nodes.insert(node.id, NodeInfo { age, is_eligible: !node.frozen && !node.draining, channels: 0 });
        }
        for owner in view.channels.iter().filter_map(|channel| channel.owner) {
            nodes.entry(owner).and_modify(|node| node.channels += 1);
        }
        NodeArrivals { nodes }
    }

    /// Returns how long to wait for more nodes before assigning any channel. `former_owners` is the number of nodes
    /// that last owned the channels. A failover to a long-running node never waits.
    pub fn assign_delay(&self, former_owners: usize) -> Option<Duration> {
        if self.nodes.values().any(|node| node.channels > 0) {
            return None;
        }
        let ages = || self.nodes.values().filter(|node| node.is_eligible).map(|node| node.age);
        let max_delay = REJOIN_TIMEOUT.saturating_sub(ages().max()?);
        let delay = match former_owners {
            0 => FIRST_START_DELAY.saturating_sub(ages().min()?).min(max_delay),
            _ if ages().count() < former_owners => max_delay,
            _ => Duration::ZERO,
        };
        Some(delay).filter(|delay| !delay.is_zero())
    }

    /// Whether the channel may skip the minimum interval between moves because a new node has at least two channels
    /// fewer than its owner. A channel with collections may do so only if the two nodes started together.
    pub fn may_move_early(&self, channel: &ChannelView) -> bool {
        let Some(owner) = channel.owner.and_then(|owner| self.nodes.get(&owner)) else { return false };
        let is_underloaded = |node: &&NodeInfo| node.is_eligible && node.channels + 1 < owner.channels;
        let mut new_nodes = self.nodes.values().filter(is_underloaded).filter(|node| node.age < NEW_NODE_AGE_MAX);
        new_nodes.any(|node| channel.collections.is_empty() || node.age.abs_diff(owner.age) <= SAME_START_WINDOW)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::policy::NodeView;

    const NOW_MS: u64 = 1_000_000;

    fn channel(owner: i64, collections: &[i64]) -> ChannelView {
        let collections = collections.to_vec();
        ChannelView {
            name: String::new(),
            collections,
            owner: Some(owner),
            former: vec![],
            movable: false,
            pinned: None,
        }
    }

    /// Takes the age in milliseconds and the number of channels of the nodes 0, 1 and so on.
    fn arrivals(nodes: &[(i64, usize)]) -> NodeArrivals {
        let mut view = ClusterView { now_ms: NOW_MS, ..ClusterView::default() };
        for (id, (_, channels)) in (0..).zip(nodes) {
            let labels = BTreeMap::new();
            view.nodes.push(NodeView { id, labels, weight: 1.0, load: None, frozen: false, draining: false });
            view.channels.extend(vec![channel(id, &[]); *channels]);
        }
        NodeArrivals::new(&view, |id| NOW_MS.saturating_add_signed(-nodes[id as usize].0))
    }

    fn wait_ms(nodes: &[(i64, usize)], former_owners: usize) -> Option<u128> {
        arrivals(nodes).assign_delay(former_owners).map(|wait| wait.as_millis())
    }

    #[test]
    fn channels_wait_a_moment_for_nodes_that_start_or_return() {
        assert_eq!(wait_ms(&[(300, 0), (50, 0)], 0), Some(200));
        assert_eq!(wait_ms(&[(1900, 0), (0, 0)], 0), Some(100), "a stream of nodes does not prolong it");
        assert_eq!(wait_ms(&[(250, 0)], 0), None);
        assert_eq!(wait_ms(&[(500, 0), (0, 0)], 3), Some(1500));
        assert_eq!(wait_ms(&[(500, 0), (0, 0), (0, 0)], 3), None, "all are back");
        assert_eq!(wait_ms(&[(2000, 0)], 3), None);
    }

    #[test]
    fn a_fail_over_does_not_wait() {
        assert_eq!(wait_ms(&[(0, 0)], 1), None, "the only node has restarted");
        assert_eq!(wait_ms(&[(100, 5), (100, 5)], 3), None, "two of three are left");
        assert_eq!(wait_ms(&[(3000, 0), (0, 0)], 3), None, "a spare node is there");
        assert_eq!(wait_ms(&[(-5000, 0)], 3), None, "this leader's clock is behind");
    }

    #[test]
    fn a_channel_with_collections_moves_early_only_between_nodes_that_started_together() {
        let may_move =
            |nodes| [channel(0, &[]), channel(0, &[7])].map(|channel| arrivals(nodes).may_move_early(&channel));
        assert_eq!(may_move(&[(9000, 16), (0, 0)]), [true, true]);
        assert_eq!(may_move(&[(11_000, 16), (0, 0)]), [true, false]);
        assert_eq!(may_move(&[(9000, 6), (0, 5)]), [false, false], "the shares are even");
        assert_eq!(may_move(&[(61_000, 16), (60_000, 0)]), [false, false], "no node is new");
    }
}
