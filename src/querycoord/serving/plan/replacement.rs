//! Gives outdated copies the vector index that has replaced theirs, while they keep serving.
//!
//! A Milvus 3.0 worker reopens the segment: it loads the new index beside the old one, and swaps them. It cannot swap
//! for an index without files, and a 2.6 worker cannot swap at all. Then the segment moves to another worker, as for
//! balance: the delegator changes its route when the new copy is complete, and the old one is released.

use std::collections::BTreeMap;

use super::super::action::{Action, LoadCause, MissingPart};
use super::super::layout::{AssignReason, Assignment, ReplicaLayout};
use super::super::node_data::{IdList, SegmentCopy};
use super::super::replica_nodes::ReplicaNodes;
use super::segments::routes;
use super::{Planner, ReplicaShard};

/// How many of a worker's copies are updated at once. Each needs the memory of a whole segment meanwhile.
const UPDATES_MIN: usize = 2;
/// A worker with many copies updates a share of them, because each round costs a report and a plan of all segments.
const ROUNDS_MAX: usize = 50;

impl Planner<'_> {
    /// Returns whether the replica has a copy that can be updated now, or is being updated.
    pub(super) fn update_outdated_copies(&mut self, shards: &[ReplicaShard<'_>], layout: &mut ReplicaLayout) -> bool {
        let input = self.input;
        if input.target.replacements.successions.is_empty() {
            return false;
        }
        let mut updates = self.count_updates(layout);
        for pos in 0..layout.assignments.len() {
            let Assignment { segment, channel, route, reason, .. } = layout.assignments[pos];
            let shard = shards[channel];
            let copy = route.and_then(|node| input.dist.position(segment, node)).map(|pos| &input.dist.copies[pos]);
            let Some((copy, loader)) = copy.zip(shard.loader) else { continue };
            let is_ready = reason == AssignReason::Loaded && loader.shard.serviceable;
            let copies = layout.position(copy.node).map_or(0, |worker| layout.workers[worker].own.segments);
            let slots = (usize::try_from(copies).unwrap_or_default() / ROUNDS_MAX).max(UPDATES_MIN);
            let has_slot = updates.get(&copy.node).is_none_or(|count| *count < slots);
            if is_ready
                && has_slot
                && !self.is_busy(segment, loader.node)
                && self.update_outdated(shard, loader.node, copy, layout, pos)
            {
                *updates.entry(copy.node).or_default() += 1;
            }
        }
        !updates.is_empty()
    }

    /// A replica without nodes does not hold up a switch, unless no other one can show that the new index loads.
    pub(super) fn count_missing_copies(&mut self, shards: &[ReplicaShard<'_>], layout: &ReplicaLayout) {
        let input = self.input;
        if input.target.replacements.switches.is_empty() {
            return;
        }
        if shards.iter().any(|shard| shard.nodes.can_serve())
            || !input.replica_nodes.iter().any(ReplicaNodes::can_serve)
        {
            self.plan.missing_copies += layout.assignments.iter().filter(|assigned| assigned.route.is_none()).count();
        }
    }

    /// Counts each worker's outdated copies that are being reopened or moved, or wait for their release.
    fn count_updates(&self, layout: &ReplicaLayout) -> BTreeMap<i64, usize> {
        let input = self.input;
        let mut updates = BTreeMap::new();
        for assignment in &layout.assignments {
            for (pos, copy) in input.dist.copies_of(assignment.segment) {
                let is_loading = assignment.reason == AssignReason::Loading && assignment.route == Some(copy.node);
                let is_unused = !self.used[pos] && layout.position(copy.node).is_some();
                if (is_loading || is_unused) && input.target.replacements.is_outdated(&copy.parts) {
                    *updates.entry(copy.node).or_default() += 1;
                }
            }
        }
        updates
    }

    /// Plans the update of the copy that the assignment at `pos` routes to. Returns whether it did.
    fn update_outdated(
        &mut self,
        shard: ReplicaShard<'_>,
        delegator: i64,
        copy: &SegmentCopy,
        layout: &mut ReplicaLayout,
        pos: usize,
    ) -> bool {
        let target = self.input.target;
        let outdated = || target.replacements.outdated(&copy.parts);
        let indexes: IdList = outdated().map(|(_, new)| new).collect();
        let Some(sealed) = indexes.first().and_then(|_| target.segment(copy.segment)) else { return false };
        if indexes.iter().any(|new| sealed.unbuilt.contains(new)) {
            return false;
        }
        let loses_files = outdated().any(|(old, new)| old.has_files && !sealed.indexes.contains(&new));
        if loses_files || !self.node(copy.node).can_reopen {
            return self.move_outdated(shard, delegator, copy, layout, pos);
        }
        self.emit(Action::LoadPart {
            segment: copy.segment,
            channel: shard.name.into(),
            worker: copy.node,
            delegator,
            replica: shard.nodes.replica,
            missing: MissingPart::Indexes(indexes),
        });
        true
    }

    fn move_outdated(
        &mut self,
        shard: ReplicaShard<'_>,
        delegator: i64,
        copy: &SegmentCopy,
        layout: &mut ReplicaLayout,
        pos: usize,
    ) -> bool {
        let dist = self.input.dist;
        let &SegmentCopy { segment, node, .. } = copy;
        let routes = routes(dist, shard.name, segment);
        // A worker that has the segment would ignore the load.
        let is_free = |to: i64| dist.position(segment, to).is_none() && routes.iter().all(|(routed, _)| *routed != to);
        let Some(worker) = layout.best_worker(shard.pos, |to| is_free(to) && self.is_allowed(shard, segment, to))
        else {
            let mut others = layout.workers.iter().filter(|worker| worker.id != node);
            if !others.any(|worker| worker.view.accepts_data() || worker.view.unreported) {
                let replica = shard.nodes.replica;
                self.plan.stuck_replacement.get_or_insert_with(|| {
                    format!(
                        "query node {node} cannot replace the index of a loaded segment, and no other query node of \
                         replica {replica} takes segments: add one, or release the collection and load it again"
                    )
                });
            }
            return false;
        };
        self.emit(Action::Load {
            segment,
            channel: shard.name.into(),
            worker: layout.workers[worker].id,
            delegator,
            replica: shard.nodes.replica,
            cause: LoadCause::Balance,
        });
        layout.assign(pos, worker, AssignReason::Reindexed);
        true
    }
}
