//! The orders for query nodes. `request` converts them to gRPC calls.

use std::fmt;

use super::node_data::{Ids, LoadedIndex};

/// Why a segment is loaded, the most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Purpose {
    /// Searches fail without it.
    Missing,
    /// It was flushed, compacted or imported.
    Fresh,
    /// Its partition was not searchable before.
    First,
    /// It must leave its node.
    Drain,
    Balance,
}

impl Purpose {
    /// Returns how many loads a node may have before such a load is planned later. This bounds the leader's memory.
    pub fn backlog_max(self) -> usize {
        match self {
            Purpose::Missing => 32_768,
            Purpose::Fresh => 4096,
            Purpose::First | Purpose::Drain => 2048,
            Purpose::Balance => 8,
        }
    }
}

/// What a loaded segment lacks.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lack {
    Indexes(Ids),
    /// The statistics of these JSON fields.
    Statistics(Ids),
}

/// One change that a query node is to make.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Order {
    /// Makes the node the delegator of a vchannel.
    Watch { channel: String, node: i64, replica: i64 },
    /// Stops the delegator of a vchannel.
    Unwatch { channel: String, node: i64 },
    /// Makes the delegator search the segments of the current target.
    Sync { channel: String, node: i64, replica: i64 },
    /// Makes a worker load a segment.
    Load { segment: i64, channel: String, worker: i64, delegator: i64, replica: i64, purpose: Purpose },
    /// Tells the delegator about a segment that a worker already has.
    Route { segment: i64, channel: String, worker: i64, delegator: i64, replica: i64 },
    /// Removes the delegator's route to a segment that is no longer searched, if the route leads to no copy.
    Unroute { segment: i64, channel: String, delegator: i64 },
    /// Makes a worker load a part of a segment that was built after it loaded the segment.
    Complete { segment: i64, channel: String, worker: i64, delegator: i64, replica: i64, lack: Lack },
    /// Makes a worker drop indexes of a segment. The delegator takes no part.
    DropIndexes { segment: i64, worker: i64, delegator: i64, indexes: Vec<LoadedIndex> },
    /// Makes a delegator read newer statistics of partitions. `versions` is by partition.
    PartitionStatistics { channel: String, node: i64, replica: i64, versions: Vec<(i64, i64)> },
    /// Tells a node the definitions of the collection's indexes, because this one is newer than the load.
    Define { node: i64, index: i64 },
    /// Removes a segment from a node. `delegator` is `None` if no search uses the segment.
    Release { segment: i64, channel: String, holder: i64, delegator: Option<i64> },
    /// Removes a growing segment whose rows are in files now.
    ReleaseGrowing { segment: i64, channel: String, delegator: i64 },
}

/// What an order changes. Only one order at a time may be in flight for each subject.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum OrderKey {
    /// A vchannel on a node.
    Shard(String, i64),
    /// A segment on its delegator, or on its holder if there is no delegator.
    Segment(i64, i64),
    /// The statistics of a vchannel's partitions on a node.
    Partitions(String, i64),
    /// The definitions on a node.
    Definitions(i64),
}

impl Order {
    pub fn key(&self) -> OrderKey {
        match self {
            Order::Watch { channel, node, .. }
            | Order::Unwatch { channel, node }
            | Order::Sync { channel, node, .. } => OrderKey::Shard(channel.clone(), *node),
            Order::Load { segment, delegator, .. }
            | Order::Route { segment, delegator, .. }
            | Order::Unroute { segment, delegator, .. }
            | Order::Complete { segment, delegator, .. }
            | Order::DropIndexes { segment, delegator, .. }
            | Order::ReleaseGrowing { segment, delegator, .. } => OrderKey::Segment(*segment, *delegator),
            Order::Release { segment, holder, delegator, .. } => {
                OrderKey::Segment(*segment, delegator.unwrap_or(*holder))
            }
            Order::PartitionStatistics { channel, node, .. } => OrderKey::Partitions(channel.clone(), *node),
            Order::Define { node, .. } => OrderKey::Definitions(*node),
        }
    }

    /// Whether the order changes how a node searches, and not which rows it has. Nodes may answer such an order with
    /// success and ignore it, so nothing waits for its effect.
    pub fn is_upkeep(&self) -> bool {
        matches!(
            self,
            Order::Complete { .. }
                | Order::DropIndexes { .. }
                | Order::PartitionStatistics { .. }
                | Order::Define { .. }
        )
    }

    /// Returns the node that receives the call.
    pub fn callee(&self) -> i64 {
        match self {
            Order::Watch { node, .. } | Order::Unwatch { node, .. } | Order::Sync { node, .. } => *node,
            Order::PartitionStatistics { node, .. } | Order::Define { node, .. } => *node,
            Order::DropIndexes { worker, .. } => *worker,
            Order::Load { delegator, .. }
            | Order::Route { delegator, .. }
            | Order::Unroute { delegator, .. }
            | Order::Complete { delegator, .. }
            | Order::ReleaseGrowing { delegator, .. } => *delegator,
            Order::Release { holder, delegator, .. } => delegator.unwrap_or(*holder),
        }
    }

    /// Returns the other node whose data changes.
    pub fn worker(&self) -> Option<i64> {
        match self {
            Order::Load { worker, .. } | Order::Route { worker, .. } | Order::Complete { worker, .. } => Some(*worker),
            Order::Release { holder, .. } => Some(*holder),
            _ => None,
        }
    }

    /// Returns the nodes that take part.
    pub fn nodes(&self) -> impl Iterator<Item = i64> + use<> {
        self.worker().into_iter().chain([self.callee()])
    }

    /// Returns the node in whose queue the order waits, and its urgency. Orders that load nothing are sent at once.
    pub fn queue(&self) -> Option<(i64, Purpose)> {
        match self {
            Order::Watch { node, .. } | Order::Route { worker: node, .. } => Some((*node, Purpose::Missing)),
            Order::Load { worker, purpose, .. } => Some((*worker, *purpose)),
            // A node that drops an index may have to load the field's raw data.
            Order::Complete { worker, .. } | Order::DropIndexes { worker, .. } => Some((*worker, Purpose::Balance)),
            _ => None,
        }
    }

    /// Returns the segment whose files the call may contain.
    pub fn loads(&self) -> Option<i64> {
        match self {
            Order::Load { segment, .. }
            | Order::Route { segment, .. }
            | Order::Complete { segment, .. }
            | Order::DropIndexes { segment, .. } => Some(*segment),
            _ => None,
        }
    }
}

impl fmt::Display for Order {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Order::Watch { channel, .. } => write!(f, "watch {channel}"),
            Order::Unwatch { channel, .. } => write!(f, "unwatch {channel}"),
            Order::Sync { channel, .. } => write!(f, "switch the target of {channel}"),
            Order::Load { segment, .. } => write!(f, "load segment {segment}"),
            Order::Route { segment, delegator, .. } => write!(f, "route node {delegator} to segment {segment}"),
            Order::Unroute { segment, .. } => write!(f, "remove the route to segment {segment}"),
            Order::Complete { segment, lack: Lack::Indexes(_), .. } => write!(f, "load indexes of segment {segment}"),
            Order::Complete { segment, .. } => write!(f, "load JSON statistics of segment {segment}"),
            Order::DropIndexes { segment, .. } => write!(f, "drop indexes of segment {segment}"),
            Order::PartitionStatistics { channel, .. } => write!(f, "load partition statistics of {channel}"),
            Order::Define { index, .. } => write!(f, "define index {index}"),
            Order::Release { segment, .. } => write!(f, "release segment {segment}"),
            Order::ReleaseGrowing { segment, .. } => write!(f, "release growing segment {segment}"),
        }?;
        write!(f, " on node {}", self.worker().unwrap_or(self.callee()))
    }
}
