//! The commands about pchannels, and their replies.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{assign, policy};
use crate::state::context::{CommandContext, Outcome};
use crate::state::reply::Reply;

/// The log stores variants by index: only append variants, never reorder, change or remove them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PChannelCommand {
    /// Creates the missing pchannels. Idempotent.
    Add {
        names: Vec<String>,
    },
    /// Assigns pchannels to nodes, each under a new term. An order with an outdated term is ignored; the others are
    /// executed.
    Assign {
        orders: Vec<AssignOrder>,
    },
    /// Nodes have opened these pchannels under these terms. Outdated terms are skipped.
    AssignDone {
        taken: Vec<(String, i64)>,
    },
    /// Nodes do not serve these pchannels under these terms. Skips outdated terms and pchannels that are not ASSIGNED.
    MarkUnavailable {
        lost: Vec<(String, i64)>,
    },
    SetPolicy(PolicyChange),
    /// Pins the pchannel to this node on an operator's request. `None` removes the pin.
    Pin {
        name: String,
        node: Option<i64>,
    },
    /// Sets how pchannels are named. Proposed once by the first leader that can; existing names stay.
    SetPrefix {
        /// The part of the name before `_` and the number.
        prefix: String,
    },
    /// Sets the pchannels with which a cluster begins: these topics, or else `count` with the usual names. Once a
    /// pchannel is in use, it only adds topics to a cluster that has some. Idempotent.
    SetChannels {
        count: u16,
        topics: Vec<String>,
    },
}

/// Assigns one pchannel to one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignOrder {
    pub name: String,
    /// The present term, as seen by the sender. If the term has changed, the order is ignored.
    pub term: i64,
    /// Server id of a live streaming node.
    pub node: i64,
}

/// The changes of the balance policy. Empty fields change nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyChange {
    pub allow_rebalance: Option<bool>,
    /// Server ids of streaming nodes that must not get further pchannels.
    pub freeze: Vec<i64>,
    /// Server ids of streaming nodes that may get pchannels again.
    pub defreeze: Vec<i64>,
}

/// Variants are stored by index: only append them, never reorder, change or remove them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PChannelReply {
    Added {
        /// The number of new pchannels.
        count: u32,
    },
    /// The new term for each order, or `None` if the order was ignored.
    Ordered {
        terms: Vec<Option<i64>>,
    },
    /// The reply to `AssignDone` and `MarkUnavailable`.
    Marked {
        /// The number of pchannels that changed their state.
        count: u32,
    },
    PolicySet {
        changed: bool,
    },
    Pinned {
        changed: bool,
    },
    Founded {
        /// False if the naming was set before.
        changed: bool,
    },
}

impl PChannelCommand {
    /// Returns the name for metrics and traces.
    pub fn name(&self) -> &'static str {
        match self {
            PChannelCommand::Add { .. } => "add_pchannels",
            PChannelCommand::Assign { .. } => "assign_pchannels",
            PChannelCommand::AssignDone { .. } => "pchannels_assigned",
            PChannelCommand::MarkUnavailable { .. } => "mark_pchannels_unavailable",
            PChannelCommand::SetPolicy(_) => "set_wal_balance_policy",
            PChannelCommand::Pin { .. } => "pin_pchannel",
            PChannelCommand::SetPrefix { .. } => "name_pchannels",
            PChannelCommand::SetChannels { .. } => "set_pchannels",
        }
    }

    pub(in crate::state) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Outcome {
        match self {
            PChannelCommand::Add { names } => assign::add(ctx, names),
            PChannelCommand::Assign { orders } => assign::assign(ctx, orders),
            PChannelCommand::AssignDone { taken } => assign::done(ctx, taken),
            PChannelCommand::MarkUnavailable { lost } => assign::lost(ctx, lost),
            PChannelCommand::SetPolicy(change) => policy::set(ctx, change),
            PChannelCommand::Pin { name, node } => policy::pin(ctx, name, *node),
            PChannelCommand::SetPrefix { prefix } => assign::set_prefix(ctx, prefix),
            PChannelCommand::SetChannels { count, topics } => assign::set_channels(ctx, *count, topics),
        }
        .map(Reply::PChannel)
    }
}

impl fmt::Display for PChannelCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let listed = |f: &mut fmt::Formatter<'_>, verb: &str, channels: &[(String, i64)]| {
            write!(f, "{verb}")?;
            channels.iter().try_for_each(|(name, term)| write!(f, " {}@{term}", name.escape_debug()))
        };
        match self {
            PChannelCommand::Add { names } => write!(f, "add pchannels count={}", names.len()),
            PChannelCommand::Assign { orders } => {
                write!(f, "assign pchannels")?;
                orders.iter().try_for_each(|AssignOrder { name, term, node }| {
                    write!(f, " {}@{term}->{node}", name.escape_debug())
                })
            }
            PChannelCommand::AssignDone { taken } => listed(f, "pchannels assigned", taken),
            PChannelCommand::MarkUnavailable { lost } => listed(f, "pchannels unavailable", lost),
            PChannelCommand::SetPolicy(PolicyChange { allow_rebalance, freeze, defreeze }) => {
                write!(f, "set wal balance policy allow_rebalance={allow_rebalance:?}")?;
                write!(f, " freeze={freeze:?} defreeze={defreeze:?}")
            }
            PChannelCommand::Pin { name, node: Some(node) } => {
                write!(f, "pin pchannel {} node={node}", name.escape_debug())
            }
            PChannelCommand::SetPrefix { prefix } => write!(f, "name pchannels {}", prefix.escape_debug()),
            PChannelCommand::SetChannels { count, topics } => {
                write!(f, "set pchannels count={count} topics={}", topics.len())
            }
            PChannelCommand::Pin { name, node: None } => write!(f, "unpin pchannel {}", name.escape_debug()),
        }
    }
}
