//! Compares the indexes and statistics on the nodes with those that exist, in both directions.
//!
//! Text indexes are not among them. A node builds a missing one itself when it loads the segment, and has no call that
//! loads one later.

use std::collections::BTreeSet;

use super::super::node_data::{Delegator, Ids};
use super::super::order::{Lack, Order};
use super::super::target::{Channel, Sealed};
use super::{Planner, ReplicaShard};

impl Planner<'_> {
    /// Brings the copy at this position up to date.
    pub(super) fn keep_up(&mut self, lane: ReplicaShard<'_>, sealed: &Sealed, at: usize) {
        let Some(delegator) = lane.loader.map(|loader| loader.node) else { return };
        let copy = &self.scene.distribution.copies[at];
        let (segment, worker, replica) = (copy.segment, copy.node, lane.nodes.replica);
        let complete = |lack| Order::Complete { segment, channel: lane.name.into(), worker, delegator, replica, lack };
        let dropped: Vec<_> = self.scene.target.removable(&copy.parts).collect();
        let indexes: Ids = sealed.indexes.iter().copied().filter(|id| !copy.parts.has_index(*id)).collect();
        // The engine refuses a second index of a field, and drops all indexes of a JSON path together.
        if !dropped.is_empty() {
            self.order(Order::DropIndexes { segment, worker, delegator, indexes: dropped });
        } else if !indexes.is_empty() {
            self.order(complete(Lack::Indexes(indexes)));
        }
        let fields: Ids = sealed.statistics.iter().copied().filter(|id| !copy.parts.statistics.contains(id)).collect();
        if !fields.is_empty() {
            self.order(complete(Lack::Statistics(fields)));
        }
    }

    /// Gives a delegator that searches the target the statistics of its partitions. A new delegator has none.
    pub(super) fn update_partition_statistics(&mut self, lane: ReplicaShard<'_>, channel: &Channel, of: &Delegator) {
        let mut versions: Vec<(i64, i64)> =
            channel.info.partition_stats_versions.iter().map(|(partition, version)| (*partition, *version)).collect();
        versions
            .retain(|(partition, version)| *version > of.shard.partition_statistics.get(partition).map_or(0, |v| *v));
        if !versions.is_empty() {
            let replica = lane.nodes.replica;
            self.order(Order::PartitionStatistics { channel: lane.name.into(), node: of.node, replica, versions });
        }
    }

    /// A node refuses to search a vector field unless it knows the definition of its index. It learns definitions only
    /// with a vchannel or a segment, and does not report them.
    pub(super) fn define_late_index(&mut self) {
        let Some(index) = self.scene.target.late_index else { return };
        let distribution = self.scene.distribution;
        let workers = distribution.copies.iter().map(|copy| copy.node);
        for node in workers.chain(distribution.delegators.iter().map(|one| one.node)).collect::<BTreeSet<_>>() {
            self.order(Order::Define { node, index });
        }
    }
}
