//! Nodes that start together register one after the other. Without these rules the first would take all channels, and
//! the minimum stay would keep them there for minutes.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::policy::{ChannelView, ClusterView};

/// How long after the first node the channels wait for as many nodes as had them.
const RETURN_WAIT_MAX: Duration = Duration::from_secs(2);
/// How long after the latest node they wait for another, if no node ever had them.
const FIRST_START_PAUSE: Duration = Duration::from_millis(250);
/// Nodes that register within this time have started together.
const TOGETHER: Duration = Duration::from_secs(10);
/// How long a node is new. Its moves must wait until the others have recovered their logs.
const NEW_FOR: Duration = Duration::from_secs(60);

/// When the live nodes came, and what they have got.
pub struct NodeArrivals {
    nodes: BTreeMap<i64, ArrivedNode>,
}

struct ArrivedNode {
    age: Duration,
    takes_channels: bool,
    channels: usize,
}

impl NodeArrivals {
    /// `registered_ms` returns the time of a node's registration. One that lies ahead of this leader's clock is old.
    pub fn new(view: &ClusterView, registered_ms: impl Fn(i64) -> u64) -> Self {
        let mut nodes = BTreeMap::new();
        for node in &view.nodes {
            let age = view.now_ms.checked_sub(registered_ms(node.id)).map_or(Duration::MAX, Duration::from_millis);
            nodes.insert(node.id, ArrivedNode { age, takes_channels: !node.frozen && !node.draining, channels: 0 });
        }
        for owner in view.channels.iter().filter_map(|channel| channel.owner) {
            nodes.entry(owner).and_modify(|node| node.channels += 1);
        }
        NodeArrivals { nodes }
    }

    /// Returns how long to wait for further nodes before any channel is assigned. `former_owners` is the number of
    /// nodes that last had the channels. A fail-over to a node that was there before never waits.
    pub fn wait(&self, former_owners: usize) -> Option<Duration> {
        if self.nodes.values().any(|node| node.channels > 0) {
            return None;
        }
        let ages = || self.nodes.values().filter(|node| node.takes_channels).map(|node| node.age);
        let longest = RETURN_WAIT_MAX.saturating_sub(ages().max()?);
        let wait = match former_owners {
            0 => FIRST_START_PAUSE.saturating_sub(ages().min()?).min(longest),
            _ if ages().count() < former_owners => longest,
            _ => Duration::ZERO,
        };
        Some(wait).filter(|wait| !wait.is_zero())
    }

    /// Whether a new node lacks channels that this one's owner has in excess, so that it may move before its minimum
    /// stay is over. A channel with collections may do so only if the two nodes have started together.
    pub fn is_owed(&self, channel: &ChannelView) -> bool {
        let Some(owner) = channel.owner.and_then(|owner| self.nodes.get(&owner)) else { return false };
        let is_short = |node: &&ArrivedNode| node.takes_channels && node.channels + 1 < owner.channels;
        let mut new = self.nodes.values().filter(is_short).filter(|node| node.age < NEW_FOR);
        new.any(|node| channel.collections.is_empty() || node.age.abs_diff(owner.age) <= TOGETHER)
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
        arrivals(nodes).wait(former_owners).map(|wait| wait.as_millis())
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
        let owed = |nodes| [channel(0, &[]), channel(0, &[7])].map(|channel| arrivals(nodes).is_owed(&channel));
        assert_eq!(owed(&[(9000, 16), (0, 0)]), [true, true]);
        assert_eq!(owed(&[(11_000, 16), (0, 0)]), [true, false]);
        assert_eq!(owed(&[(9000, 6), (0, 5)]), [false, false], "the shares are even");
        assert_eq!(owed(&[(61_000, 16), (60_000, 0)]), [false, false], "no node is new");
    }
}
