//! Hides from proxies the delegators whose target lacks a change that the WAL does not carry. Stopping them is not
//! enough: an unresponsive one still serves proxies, and an unserviceable one could come back with its old target.

use std::collections::BTreeSet;

use super::super::node_data::DelegatorDist;
use super::super::target::is_switched_version;
use super::Planner;

/// The target versions that published delegators must have.
#[derive(Clone, Debug, Default)]
pub struct MinVersions {
    /// No older delegator is published, even if searches fail then.
    pub required: i64,
    /// The first versions with changes that are not acknowledged yet. An older delegator is published only if it
    /// has served before, and no other one serves the change.
    pub pending: BTreeSet<i64>,
}

impl MinVersions {
    pub fn newest(&self) -> i64 {
        self.pending.last().map_or(self.required, |version| self.required.max(*version))
    }

    /// Returns the version that a delegator needs. `served` is the newest one that its vchannel is served with.
    fn needed_by(&self, delegator: &DelegatorDist, served: Option<i64>) -> i64 {
        if !is_switched_version(delegator.shard.target) {
            return self.newest();
        }
        let pending = served.and_then(|served| self.pending.range(..=served).next_back());
        pending.map_or(self.required, |version| self.required.max(*version))
    }
}

impl Planner<'_> {
    /// `partitions_version` is that of the target whose partitions are recorded as searchable.
    pub(super) fn unpublish_outdated(&mut self, partitions_version: i64) {
        let input = self.input;
        for (pos, name) in input.target.channels.keys().enumerate() {
            let find = |list: &Vec<(String, i64, bool)>| {
                let (_, node, _) = list.iter().find(|(channel, ..)| channel == name)?;
                input.dist.delegators_of(name).find(|delegator| delegator.node == *node)
            };
            let published: Vec<Option<&DelegatorDist>> = self.plan.delegators.iter().map(find).collect();
            let serving = published.iter().flatten().filter(|d| d.shard.serviceable && !self.node(d.node).unresponsive);
            let served = serving.map(|delegator| delegator.shard.target).max();
            for ((nodes, list), delegator) in input.replica_nodes.iter().zip(&mut self.plan.delegators).zip(published) {
                let Some(delegator) = delegator else { continue };
                let version = delegator.shard.target;
                if version < partitions_version.max(input.min_versions.needed_by(delegator, served)) {
                    list.retain(|(channel, ..)| channel != name);
                    self.serving.remove(&(pos, nodes.replica));
                } else if self.plan.oldest_published.is_none_or(|oldest| version < oldest) {
                    self.plan.oldest_published = Some(version);
                }
            }
        }
        self.plan.serving_replicas = self.count_serving_replicas();
    }
}
