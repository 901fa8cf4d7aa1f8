//! Pchannel commands and their replies.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{assign, policy};
use crate::state::engine::context::{CommandContext, CommandResult};
use crate::state::engine::reply::Reply;

/// The Raft log stores variants by index: only append variants, never reorder, change or remove them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PChannelCommand {
    /// Creates the missing pchannels. Idempotent.
    Add {
        names: Vec<String>,
    },
    /// Assigns pchannels to nodes, each under a new term. Assignments with a stale term are skipped.
    Assign {
        assignments: Vec<AssignPChannel>,
    },
    /// Nodes have opened these WALs, given as (pchannel, term). Stale terms are skipped.
    AssignDone {
        accepted: Vec<(String, i64)>,
    },
    /// Nodes no longer serve `lost`, given as (pchannel, term). Skips stale terms and pchannels that are not ASSIGNED.
    MarkUnavailable {
        lost: Vec<(String, i64)>,
    },
    SetPolicy(BalancePolicyChange),
    /// Pins the pchannel to this node on an operator's request. `None` removes the pin.
    Pin {
        name: String,
        node: Option<i64>,
    },
    /// Sets the pchannel name prefix, once per cluster. Existing names do not change.
    SetPrefix {
        /// The part of the name before `_` and the number.
        prefix: String,
    },
    /// Sets the initial pchannels: the pre-created message queue `topics`, or else `count` generated names. Once a
    /// pchannel is in use, this can only extend an existing topic list. Idempotent.
    SetChannels {
        count: u16,
        topics: Vec<String>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignPChannel {
    pub name: String,
    /// The current term as seen by the proposer. If the term has changed since, the assignment is skipped.
    pub term: i64,
    /// Server id of a live streaming node.
    pub node: i64,
}

/// A change to the WAL balance policy. Empty fields change nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BalancePolicyChange {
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
    /// The reply to `Assign`: the new term for each assignment, or `None` if it was skipped.
    Assigning {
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
    /// The reply to `SetPrefix` and `SetChannels`.
    Founded {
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

    pub(crate) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> CommandResult {
        match self {
            PChannelCommand::Add { names } => assign::add(ctx, names),
            PChannelCommand::Assign { assignments } => assign::assign(ctx, assignments),
            PChannelCommand::AssignDone { accepted } => assign::mark_assigned(ctx, accepted),
            PChannelCommand::MarkUnavailable { lost } => assign::mark_unavailable(ctx, lost),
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
        let write_list = |f: &mut fmt::Formatter<'_>, verb: &str, channels: &[(String, i64)]| {
            write!(f, "{verb}")?;
            channels.iter().try_for_each(|(name, term)| write!(f, " {}@{term}", name.escape_debug()))
        };
        match self {
            PChannelCommand::Add { names } => write!(f, "add pchannels count={}", names.len()),
            PChannelCommand::Assign { assignments } => {
                write!(f, "assign pchannels")?;
                assignments.iter().try_for_each(|AssignPChannel { name, term, node }| {
                    write!(f, " {}@{term}->{node}", name.escape_debug())
                })
            }
            PChannelCommand::AssignDone { accepted } => write_list(f, "pchannels assigned", accepted),
            PChannelCommand::MarkUnavailable { lost } => write_list(f, "pchannels unavailable", lost),
            PChannelCommand::SetPolicy(BalancePolicyChange { allow_rebalance, freeze, defreeze }) => {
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
