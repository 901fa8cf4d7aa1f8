//! Releases data left over from a previous load of the collection, whose release was cut short by a leader change or an
//! unresponsive node. The data is never reused, because a node cannot change its loaded fields or vector indexes.
//!
//! Leftovers have versions older than the current load. However, versions come from leader clocks, and older Roost
//! releases let them lag the load's timestamp. So data that proxies use is never released for its version alone.

use super::super::action::Action;
use super::super::node_data::{DelegatorDist, Distribution, SegmentCopy};
use super::{LoadPlan, PlanInput, plan_current};

/// Maximum number of releases in one plan.
const RELEASE_BATCH_SIZE: usize = 256;

pub(super) struct Leftovers {
    releases: Vec<Action>,
    /// The distribution without the leftovers.
    current: Distribution,
}

impl Leftovers {
    pub fn find(input: &PlanInput<'_>) -> Option<Self> {
        let dist = input.dist;
        let channels = dist.delegators.iter().filter(|d| is_stale_delegator(input, d));
        let channels = channels.map(|d| Action::Unwatch { channel: d.channel.to_string(), node: d.node });
        let segments = dist.copies.iter().filter(|copy| is_stale_copy(input, copy)).map(|copy| Action::Release {
            segment: copy.segment,
            channel: copy.channel.to_string(),
            holder: copy.node,
            delegator: None,
        });
        let releases: Vec<Action> = channels.chain(segments).collect();
        if releases.is_empty() {
            return None;
        }
        let mut current = dist.clone();
        current.delegators.retain(|d| !is_stale_delegator(input, d));
        current.copies.retain(|copy| !is_stale_copy(input, copy));
        Some(Leftovers { releases, current })
    }

    /// Plans as if the leftovers were gone. Until they are, their nodes get no new data: a node treats loading data
    /// that it already has as a no-op, and keeps a collection's field list while it holds any of its data.
    pub fn plan_without(self, input: &PlanInput<'_>) -> LoadPlan {
        let mut nodes = input.nodes.clone();
        for action in &self.releases {
            if let Some(view) = nodes.get_mut(&action.callee()) {
                view.avoided = true;
            }
        }
        let mut plan = plan_current(&PlanInput { dist: &self.current, nodes: &nodes, may_balance: false, ..*input });
        let is_responsive = |action: &Action| nodes.get(&action.callee()).is_some_and(|view| !view.unresponsive);
        let mut releases = self.releases.into_iter().filter(is_responsive).peekable();
        if releases.peek().is_some() {
            plan.settled = false;
            plan.stuck = plan.stuck.map(|_| "query nodes still release the data of the previous load".to_owned());
        }
        let releases = releases.filter(|action| !input.busy.contains_key(&action.key()));
        plan.actions.extend(releases.take(RELEASE_BATCH_SIZE));
        plan
    }
}

/// A version of 0 is unknown.
fn predates_load(input: &PlanInput<'_>, version: i64) -> bool {
    (1..input.target.load_started).contains(&version)
}

fn is_stale_delegator(input: &PlanInput<'_>, delegator: &DelegatorDist) -> bool {
    let mut published = input.recorded.replicas.iter().flat_map(|replica| &replica.delegators);
    predates_load(input, delegator.shard.version)
        && !published.any(|d| d.node == delegator.node && *d.channel == *delegator.channel)
}

fn is_stale_copy(input: &PlanInput<'_>, copy: &SegmentCopy) -> bool {
    let uses_copy =
        |d: &DelegatorDist| d.shard.routes.get(&copy.segment) == Some(&copy.node) && !is_stale_delegator(input, d);
    input.target.has_dropped_vector_index(&copy.parts)
        || (predates_load(input, copy.version) && !input.dist.delegators_of(&copy.channel).any(uses_copy))
}
