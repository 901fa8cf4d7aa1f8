//! Data of an earlier load, which a leader did not release before its term ended, or which was on a silent node. It has
//! the fields and the vector indexes of its time, and a node cannot change these. So it is released and never used.
//!
//! Its versions are older than the load. But versions come from the clocks of leaders, and earlier releases let them
//! fall behind the load's timestamp. So a version alone never takes away what proxies use.

use super::super::node_data::{Delegator, Distribution, SegmentCopy};
use super::super::order::Order;
use super::{Plan, PlanInput, plan_own};

/// Maximum number of releases in one plan.
const RELEASES_AT_ONCE: usize = 256;

pub(super) struct Leftovers {
    releases: Vec<Order>,
    /// The remaining data.
    own: Distribution,
}

impl Leftovers {
    pub fn find(scene: &PlanInput<'_>) -> Option<Self> {
        let distribution = scene.distribution;
        let channels = distribution.delegators.iter().filter(|one| is_left_delegator(scene, one));
        let channels = channels.map(|one| Order::Unwatch { channel: one.channel.to_string(), node: one.node });
        let segments = distribution.copies.iter().filter(|copy| is_left_copy(scene, copy)).map(|copy| Order::Release {
            segment: copy.segment,
            channel: copy.channel.to_string(),
            holder: copy.node,
            delegator: None,
        });
        let releases: Vec<Order> = channels.chain(segments).collect();
        if releases.is_empty() {
            return None;
        }
        let mut own = distribution.clone();
        own.delegators.retain(|one| !is_left_delegator(scene, one));
        own.copies.retain(|copy| !is_left_copy(scene, copy));
        Some(Leftovers { releases, own })
    }

    /// Plans as if the leftovers were gone. Their nodes get no data until they are: a node answers the load of
    /// something that it has with success, and keeps a collection's list of fields while it has any of its data.
    pub fn plan_around(self, scene: &PlanInput<'_>) -> Plan {
        let mut nodes = scene.nodes.clone();
        for order in &self.releases {
            nodes.get_mut(&order.callee()).into_iter().for_each(|view| view.avoided = true);
        }
        let mut plan = plan_own(&PlanInput { distribution: &self.own, nodes: &nodes, balances: false, ..*scene });
        let answers = |order: &Order| nodes.get(&order.callee()).is_some_and(|view| !view.silent);
        let mut releases = self.releases.into_iter().filter(answers).peekable();
        if releases.peek().is_some() {
            plan.settled = false;
            plan.stuck = plan.stuck.map(|_| "query nodes still release the data of the previous load".to_owned());
        }
        let releases = releases.filter(|order| !scene.busy.contains_key(&order.key()));
        plan.orders.extend(releases.take(RELEASES_AT_ONCE));
        plan
    }
}

/// A version of 0 is unknown.
fn is_older(scene: &PlanInput<'_>, version: i64) -> bool {
    (1..scene.target.load_began).contains(&version)
}

fn is_left_delegator(scene: &PlanInput<'_>, delegator: &Delegator) -> bool {
    let mut published = scene.recorded.replicas.iter().flat_map(|replica| &replica.delegators);
    is_older(scene, delegator.shard.version)
        && !published.any(|one| one.node == delegator.node && *one.channel == *delegator.channel)
}

fn is_left_copy(scene: &PlanInput<'_>, copy: &SegmentCopy) -> bool {
    let uses =
        |one: &Delegator| one.shard.routes.get(&copy.segment) == Some(&copy.node) && !is_left_delegator(scene, one);
    scene.target.has_replaced(&copy.parts)
        || (is_older(scene, copy.version) && !scene.distribution.delegators_of(&copy.channel).any(uses))
}
