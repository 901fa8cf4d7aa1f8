//! Plans maintenance of loaded data: loads newly built indexes and statistics, and removes dropped indexes.
//!
//! Text indexes are excluded. A node builds a missing text index itself when it loads the segment, and has no RPC to
//! load one later.

use std::collections::BTreeSet;

use super::super::action::{Action, MissingPart};
use super::super::node_data::{DelegatorDist, IdList};
use super::super::replacements::IndexSwitch;
use super::super::target::{TargetChannel, TargetSegment};
use super::{Planner, ReplicaShard};

impl Planner<'_> {
    /// Updates the indexes and statistics of the segment copy at index `pos`.
    pub(super) fn update_copy(&mut self, shard: ReplicaShard<'_>, sealed: &TargetSegment, pos: usize) {
        let Some(delegator) = shard.loader.map(|loader| loader.node) else { return };
        let copy = &self.input.dist.copies[pos];
        let replacements = &self.input.target.replacements;
        let awaits_successor =
            |switch: &IndexSwitch| copy.parts.has_index(switch.old) && sealed.unbuilt.contains(&switch.new);
        // An outdated copy gets everything with its new vector index. An old index stays until the new one is built.
        if replacements.is_outdated(&copy.parts) || replacements.switches.iter().any(awaits_successor) {
            return;
        }
        let segment = copy.segment;
        let worker = copy.node;
        let replica = shard.nodes.replica;
        let load_part =
            |missing| Action::LoadPart { segment, channel: shard.name.into(), worker, delegator, replica, missing };
        let dropped: Vec<_> = self.input.target.removable_indexes(&copy.parts).collect();
        let indexes: IdList = sealed.indexes.iter().copied().filter(|id| !copy.parts.has_index(*id)).collect();
        // Drop first: segcore rejects a second index on a field, and drops all indexes of a JSON path together.
        if !dropped.is_empty() {
            self.emit(Action::DropIndexes { segment, worker, delegator, indexes: dropped });
        } else if !indexes.is_empty() {
            self.emit(load_part(MissingPart::Indexes(indexes)));
        }
        let fields: IdList =
            sealed.statistics.iter().copied().filter(|id| !copy.parts.statistics.contains(id)).collect();
        if !fields.is_empty() {
            self.emit(load_part(MissingPart::Statistics(fields)));
        }
    }

    /// Sends newer partition statistics to a delegator that serves the target. A new delegator starts with none.
    pub(super) fn update_partition_statistics(
        &mut self,
        shard: ReplicaShard<'_>,
        channel: &TargetChannel,
        leader: &DelegatorDist,
    ) {
        let mut versions: Vec<(i64, i64)> =
            channel.info.partition_stats_versions.iter().map(|(partition, version)| (*partition, *version)).collect();
        versions.retain(|(partition, version)| {
            *version > leader.shard.partition_statistics.get(partition).map_or(0, |v| *v)
        });
        if !versions.is_empty() {
            let replica = shard.nodes.replica;
            self.emit(Action::PartitionStatistics { channel: shard.name.into(), node: leader.node, replica, versions });
        }
    }

    /// Sends the definition of a vector index created after the load, without which a node refuses to search the field.
    /// Nodes learn definitions only when they watch a vchannel or load a segment, and do not report them.
    pub(super) fn define_late_index(&mut self) {
        let Some(index) = self.input.target.late_index else { return };
        let dist = self.input.dist;
        let workers = dist.copies.iter().map(|copy| copy.node);
        for node in workers.chain(dist.delegators.iter().map(|d| d.node)).collect::<BTreeSet<_>>() {
            self.emit(Action::DefineIndex { node, index });
        }
    }
}
