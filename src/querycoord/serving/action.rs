//! The actions (Milvus: tasks) that the planner issues to query nodes. A vchannel's delegator keeps a *route* from each
//! sealed segment to the worker that holds it. The `request` module converts actions to gRPC calls.

use std::fmt;

use super::node_data::{IdList, LoadedIndex};

/// Why a segment is loaded, the most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LoadCause {
    /// Searches fail without the segment.
    Missing,
    /// The segment was just flushed, compacted or imported.
    Fresh,
    /// The segment's partition was not searchable before.
    Initial,
    /// The segment must move off its node.
    Drain,
    /// The segment moves without need of haste: for balance, or to get another index.
    Balance,
}

impl LoadCause {
    /// Returns the node backlog at which loads with this cause are deferred. This bounds the leader's memory.
    pub fn backlog_max(self) -> usize {
        match self {
            LoadCause::Missing => 32_768,
            LoadCause::Fresh => 4096,
            LoadCause::Initial | LoadCause::Drain => 2048,
            LoadCause::Balance => 8,
        }
    }
}

/// What a loaded segment lacks.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MissingPart {
    Indexes(IdList),
    /// The statistics of these JSON fields.
    Statistics(IdList),
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Action {
    /// Makes the node the delegator of a vchannel.
    Watch { channel: String, node: i64, replica: i64 },
    /// Stops the delegator of a vchannel.
    Unwatch { channel: String, node: i64 },
    /// Makes the delegator search the segments of the current target.
    Sync { channel: String, node: i64, replica: i64 },
    /// Makes a worker load a segment.
    Load { segment: i64, channel: String, worker: i64, delegator: i64, replica: i64, cause: LoadCause },
    /// Tells the delegator about a segment that a worker already has.
    Route { segment: i64, channel: String, worker: i64, delegator: i64, replica: i64 },
    /// Removes the delegator's dangling route to a segment that is no longer searched.
    Unroute { segment: i64, channel: String, delegator: i64 },
    /// Makes a worker load indexes or statistics that were built after it loaded the segment.
    LoadPart { segment: i64, channel: String, worker: i64, delegator: i64, replica: i64, missing: MissingPart },
    /// Makes a worker drop indexes of a segment. The call bypasses the delegator.
    DropIndexes { segment: i64, worker: i64, delegator: i64, indexes: Vec<LoadedIndex> },
    /// Makes a delegator load newer partition statistics. `versions` holds (partition id, version) pairs.
    PartitionStatistics { channel: String, node: i64, replica: i64, versions: Vec<(i64, i64)> },
    /// Sends a node the collection's index definitions, which have changed since the load began. `index` tells each
    /// change from the others.
    DefineIndex { node: i64, index: i64 },
    /// Removes a segment from a node. `delegator` is `None` if no search uses the segment.
    Release { segment: i64, channel: String, holder: i64, delegator: Option<i64> },
    /// Removes a growing segment whose rows have been flushed.
    ReleaseGrowing { segment: i64, channel: String, delegator: i64 },
}

/// Identifies what an action changes. At most one action per key may be in flight.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ActionKey {
    /// A vchannel on a node.
    Shard(String, i64),
    /// A segment on its delegator, or on its holder if there is no delegator.
    Segment(i64, i64),
    /// The statistics of a vchannel's partitions on a node.
    Partitions(String, i64),
    /// The index definitions on a node.
    Definitions(i64),
}

impl Action {
    pub fn key(&self) -> ActionKey {
        match self {
            Action::Watch { channel, node, .. }
            | Action::Unwatch { channel, node }
            | Action::Sync { channel, node, .. } => ActionKey::Shard(channel.clone(), *node),
            Action::Load { segment, delegator, .. }
            | Action::Route { segment, delegator, .. }
            | Action::Unroute { segment, delegator, .. }
            | Action::LoadPart { segment, delegator, .. }
            | Action::DropIndexes { segment, delegator, .. }
            | Action::ReleaseGrowing { segment, delegator, .. } => ActionKey::Segment(*segment, *delegator),
            Action::Release { segment, holder, delegator, .. } => {
                ActionKey::Segment(*segment, delegator.unwrap_or(*holder))
            }
            Action::PartitionStatistics { channel, node, .. } => ActionKey::Partitions(channel.clone(), *node),
            Action::DefineIndex { node, .. } => ActionKey::Definitions(*node),
        }
    }

    /// Whether the action only updates indexes or statistics, not which rows a node has. Nodes may acknowledge a
    /// maintenance action and ignore it, so nothing waits for its effect.
    pub fn is_maintenance(&self) -> bool {
        matches!(
            self,
            Action::LoadPart { .. }
                | Action::DropIndexes { .. }
                | Action::PartitionStatistics { .. }
                | Action::DefineIndex { .. }
        )
    }

    /// Returns the node that receives the call.
    pub fn callee(&self) -> i64 {
        match self {
            Action::Watch { node, .. } | Action::Unwatch { node, .. } | Action::Sync { node, .. } => *node,
            Action::PartitionStatistics { node, .. } | Action::DefineIndex { node, .. } => *node,
            Action::DropIndexes { worker, .. } => *worker,
            Action::Load { delegator, .. }
            | Action::Route { delegator, .. }
            | Action::Unroute { delegator, .. }
            | Action::LoadPart { delegator, .. }
            | Action::ReleaseGrowing { delegator, .. } => *delegator,
            Action::Release { holder, delegator, .. } => delegator.unwrap_or(*holder),
        }
    }

    /// Returns the worker involved, for actions that a delegator may forward.
    pub fn worker(&self) -> Option<i64> {
        match self {
            Action::Load { worker, .. } | Action::Route { worker, .. } | Action::LoadPart { worker, .. } => {
                Some(*worker)
            }
            Action::Release { holder, .. } => Some(*holder),
            _ => None,
        }
    }

    pub fn nodes(&self) -> impl Iterator<Item = i64> + use<> {
        self.worker().into_iter().chain([self.callee()])
    }

    /// Returns the node on which the action is queued, and its priority. Actions that load nothing are not queued.
    pub fn queue(&self) -> Option<(i64, LoadCause)> {
        match self {
            Action::Watch { node, .. } | Action::Route { worker: node, .. } => Some((*node, LoadCause::Missing)),
            Action::Load { worker, cause, .. } => Some((*worker, *cause)),
            // A node that drops an index may have to load the field's raw data.
            Action::LoadPart { worker, .. } | Action::DropIndexes { worker, .. } => Some((*worker, LoadCause::Balance)),
            _ => None,
        }
    }

    /// Returns the segment whose load info (its file paths) the RPC may need.
    pub fn segment_to_load(&self) -> Option<i64> {
        match self {
            Action::Load { segment, .. }
            | Action::Route { segment, .. }
            | Action::LoadPart { segment, .. }
            | Action::DropIndexes { segment, .. } => Some(*segment),
            _ => None,
        }
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Action::Watch { channel, .. } => write!(f, "watch {channel}"),
            Action::Unwatch { channel, .. } => write!(f, "unwatch {channel}"),
            Action::Sync { channel, .. } => write!(f, "switch the target of {channel}"),
            Action::Load { segment, .. } => write!(f, "load segment {segment}"),
            Action::Route { segment, delegator, .. } => write!(f, "route node {delegator} to segment {segment}"),
            Action::Unroute { segment, .. } => write!(f, "remove the route to segment {segment}"),
            Action::LoadPart { segment, missing: MissingPart::Indexes(_), .. } => {
                write!(f, "load indexes of segment {segment}")
            }
            Action::LoadPart { segment, .. } => write!(f, "load JSON statistics of segment {segment}"),
            Action::DropIndexes { segment, .. } => write!(f, "drop indexes of segment {segment}"),
            Action::PartitionStatistics { channel, .. } => write!(f, "load partition statistics of {channel}"),
            Action::DefineIndex { .. } => write!(f, "define indexes"),
            Action::Release { segment, .. } => write!(f, "release segment {segment}"),
            Action::ReleaseGrowing { segment, .. } => write!(f, "release growing segment {segment}"),
        }?;
        write!(f, " on node {}", self.worker().unwrap_or(self.callee()))
    }
}
