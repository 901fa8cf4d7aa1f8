//! The orders for query nodes. `request` converts them to gRPC calls.

use std::fmt;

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

/// One change that a query node is to make.
#[derive(Clone, Debug, PartialEq, Eq)]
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
    /// Makes a worker load the indexes that were built after it loaded the segment.
    Index { segment: i64, channel: String, worker: i64, delegator: i64, replica: i64 },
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
}

impl Order {
    pub fn matter(&self) -> OrderKey {
        match self {
            Order::Watch { channel, node, .. }
            | Order::Unwatch { channel, node }
            | Order::Sync { channel, node, .. } => OrderKey::Shard(channel.clone(), *node),
            Order::Load { segment, delegator, .. }
            | Order::Route { segment, delegator, .. }
            | Order::Unroute { segment, delegator, .. }
            | Order::Index { segment, delegator, .. }
            | Order::ReleaseGrowing { segment, delegator, .. } => OrderKey::Segment(*segment, *delegator),
            Order::Release { segment, holder, delegator, .. } => {
                OrderKey::Segment(*segment, delegator.unwrap_or(*holder))
            }
        }
    }

    /// Returns the node that receives the call.
    pub fn callee(&self) -> i64 {
        match self {
            Order::Watch { node, .. } | Order::Unwatch { node, .. } | Order::Sync { node, .. } => *node,
            Order::Load { delegator, .. }
            | Order::Route { delegator, .. }
            | Order::Unroute { delegator, .. }
            | Order::Index { delegator, .. }
            | Order::ReleaseGrowing { delegator, .. } => *delegator,
            Order::Release { holder, delegator, .. } => delegator.unwrap_or(*holder),
        }
    }

    /// Returns the other node whose data changes.
    pub fn worker(&self) -> Option<i64> {
        match self {
            Order::Load { worker, .. } | Order::Route { worker, .. } | Order::Index { worker, .. } => Some(*worker),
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
            Order::Index { worker, .. } => Some((*worker, Purpose::Balance)),
            _ => None,
        }
    }

    /// Returns the segment whose files the call contains.
    pub fn loads(&self) -> Option<i64> {
        match self {
            Order::Load { segment, .. } | Order::Route { segment, .. } | Order::Index { segment, .. } => Some(*segment),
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
            Order::Index { segment, .. } => write!(f, "load indexes of segment {segment}"),
            Order::Release { segment, .. } => write!(f, "release segment {segment}"),
            Order::ReleaseGrowing { segment, .. } => write!(f, "release growing segment {segment}"),
        }?;
        write!(f, " on node {}", self.worker().unwrap_or(self.callee()))
    }
}
