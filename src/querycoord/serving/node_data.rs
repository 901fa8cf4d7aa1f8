//! The data distribution of one collection: the segments and delegators that query nodes report.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use litemap::LiteMap;
use smallvec::SmallVec;

pub type IdList = SmallVec<i64, 2>;

/// An index that a node has loaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LoadedIndex {
    pub id: i64,
    pub field: i64,
    /// False for an index that was not built, so that the node searches the raw data.
    pub has_files: bool,
}

/// The indexes and statistics that a node has loaded for a segment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LoadedParts {
    /// Ascending.
    pub indexes: SmallVec<LoadedIndex, 1>,
    /// The JSON fields that have statistics.
    pub statistics: IdList,
}

impl LoadedParts {
    pub fn has_index(&self, id: i64) -> bool {
        self.indexes.iter().any(|index| index.id == id)
    }
}

/// The data on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeDist {
    /// Sealed segments by id.
    pub sealed: BTreeMap<i64, LoadedSegment>,
    /// Vchannels for which the node is a delegator.
    pub shards: BTreeMap<Arc<str>, ShardView>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoadedSegment {
    pub channel: Arc<str>,
    /// Increases with each load action.
    pub version: i64,
    pub parts: LoadedParts,
}

/// A vchannel as its delegator reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShardView {
    /// Increases with each watch action. Of two delegators, the newer one is the shard leader.
    pub version: i64,
    /// The version of the target that the delegator received last.
    pub target: i64,
    pub serviceable: bool,
    /// Whether the delegator is still catching up with the WAL.
    pub catching_up: bool,
    /// The node of each sealed segment; -1 if no node has it any more.
    pub routes: LiteMap<i64, i64>,
    pub growing: BTreeSet<i64>,
    /// The version of each partition's statistics, which searches use to prune segments.
    pub partition_statistics: BTreeMap<i64, i64>,
}

/// The data on all nodes. The lists are flat, because a node has only a few segments of most collections.
#[derive(Clone, Debug, Default)]
pub struct Distribution {
    /// Sorted by segment and node.
    pub copies: Vec<SegmentCopy>,
    pub delegators: Vec<DelegatorDist>,
    /// Interned channel names, shared by the copies.
    channels: Vec<Arc<str>>,
}

/// A sealed segment on one node.
#[derive(Clone, Debug)]
pub struct SegmentCopy {
    pub segment: i64,
    pub node: i64,
    pub channel: Arc<str>,
    pub version: i64,
    pub parts: LoadedParts,
}

#[derive(Clone, Debug)]
pub struct DelegatorDist {
    pub node: i64,
    pub channel: Arc<str>,
    pub shard: ShardView,
}

impl Distribution {
    pub fn is_empty(&self) -> bool {
        self.copies.is_empty() && self.delegators.is_empty()
    }

    pub fn replace(&mut self, node: i64, dist: NodeDist) {
        self.delegators.retain(|delegator| delegator.node != node);
        self.delegators.extend(dist.shards.into_iter().map(|(channel, shard)| DelegatorDist { node, channel, shard }));
        self.copies.retain(|copy| copy.node != node);
        for (segment, LoadedSegment { channel, version, parts }) in dist.sealed {
            let interned = self.channels.iter().find(|interned| **interned == channel).cloned();
            self.channels.extend(interned.is_none().then(|| channel.clone()));
            self.copies.push(SegmentCopy { segment, node, channel: interned.unwrap_or(channel), version, parts });
        }
        self.copies.sort_by_key(|copy| (copy.segment, copy.node));
    }

    /// Returns the index in `copies` of a node's copy of a segment.
    pub fn position(&self, segment: i64, node: i64) -> Option<usize> {
        self.copies_of(segment).find(|(_, copy)| copy.node == node).map(|(pos, _)| pos)
    }

    /// Returns the copies of a segment with their positions.
    pub fn copies_of(&self, segment: i64) -> impl Iterator<Item = (usize, &SegmentCopy)> {
        let first = self.copies.partition_point(|copy| copy.segment < segment);
        (first..).zip(&self.copies[first..]).take_while(move |(_, copy)| copy.segment == segment)
    }

    pub fn delegators_of<'d>(&'d self, channel: &'d str) -> impl Iterator<Item = &'d DelegatorDist> {
        self.delegators.iter().filter(move |delegator| *delegator.channel == *channel)
    }

    /// Returns the workers whose copies these delegators use. Each delegator is given as (vchannel, node).
    pub fn workers_of<'d>(&'d self, delegators: impl Iterator<Item = (&'d str, i64)>) -> BTreeSet<i64> {
        let mut workers = BTreeSet::new();
        for (channel, node) in delegators {
            let matching = self.delegators_of(channel).filter(|d| d.node == node);
            for (segment, worker) in matching.flat_map(|d| d.shard.routes.iter()) {
                if !workers.contains(worker) && self.position(*segment, *worker).is_some() {
                    workers.insert(*worker);
                }
            }
        }
        workers
    }

    pub fn segments_on(&self, node: i64) -> impl Iterator<Item = i64> {
        self.copies.iter().filter(move |copy| copy.node == node).map(|copy| copy.segment)
    }

    pub fn channels_on(&self, node: i64) -> impl Iterator<Item = String> {
        self.delegators.iter().filter(move |d| d.node == node).map(|d| d.channel.to_string())
    }
}
