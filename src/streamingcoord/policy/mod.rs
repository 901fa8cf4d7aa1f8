//! Policies that distribute pchannels over streaming nodes. A policy is a pure function from a cluster snapshot to a
//! plan. It uses no clock, randomness or I/O, so every leader computes the same plan. The balancer executes plans;
//! operators can also request a dry run.

mod affinity;
mod exchange;
mod fair;
mod layout;
mod registry;
mod search;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

pub use fair::{PChannelCountFair, VChannelFair};
pub use registry::PolicyRegistry;
pub use roost_config::{Settings, Weights};

/// The input of a policy: a consistent snapshot of the cluster.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ClusterView {
    /// Live streaming nodes, sorted by id, each once.
    pub nodes: Vec<NodeView>,
    /// All pchannels, sorted by name, each once.
    pub channels: Vec<ChannelView>,
    /// Milliseconds since 1970; for custom policies, as the built-in ones do not use it.
    pub now_ms: u64,
}

/// A live streaming node.
#[derive(Clone, Debug, PartialEq)]
pub struct NodeView {
    /// The server id.
    pub id: i64,
    pub labels: BTreeMap<String, String>,
    /// The node's capacity relative to the average of 1.0, which determines its share of the channels.
    pub weight: f64,
    /// The load that was reported last, 0.0 to 1.0.
    pub load: Option<f64>,
    /// The node keeps its channels and takes no new ones.
    pub frozen: bool,
    /// All of the node's channels must move to other nodes.
    pub draining: bool,
}

/// A pchannel and its owner.
#[derive(Clone, Debug, PartialEq)]
pub struct ChannelView {
    pub name: String,
    /// The collection of each vchannel, sorted. A collection appears once for each of its vchannels.
    pub collections: Vec<i64>,
    /// The live node that has the channel or that it is being assigned to. A node outside the view counts as `None`.
    pub owner: Option<i64>,
    /// Previous owners, newest first. They may still have parts of the WAL cached. The current owner and nodes outside
    /// the view are ignored.
    pub former: Vec<i64>,
    /// False if the channel was moved recently or its WAL recovery lags. Rebalancing then skips it, but it still moves
    /// off a draining node.
    pub movable: bool,
    /// The node that an operator chose for the channel. It is ignored while that node is outside the view, drains, or
    /// is frozen without having the channel.
    pub pinned: Option<i64>,
}

/// Moves one channel to another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move {
    pub channel: String,
    /// The node that has the channel; `None` if no live node does.
    pub from: Option<i64>,
    pub to: i64,
    /// Explains to operators why this channel goes there.
    pub reason: String,
}

/// The moves that a policy proposes.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Plan {
    /// Sorted by channel, each channel at most once.
    pub moves: Vec<Move>,
    /// The cost of the layout now, and after the moves: 0.0 is perfect. Each policy defines its own cost.
    pub cost_before: f64,
    pub cost_after: f64,
    /// Unowned channels that no node can accept, sorted.
    pub unplaced: Vec<String>,
    /// Explains to operators why the plan moves no more channels.
    pub notes: Vec<String>,
}

/// Distributes channels over nodes.
pub trait Policy: Send + Sync {
    /// Returns the name by which the configuration selects the policy.
    fn name(&self) -> &'static str;

    /// Places all unowned channels and all channels of draining nodes. Moves at most `settings.max_step` other channels
    /// to improve balance.
    fn plan(&self, view: &ClusterView, settings: &Settings) -> Plan;
}
