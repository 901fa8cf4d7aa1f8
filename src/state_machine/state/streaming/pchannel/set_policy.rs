//! Freezes streaming nodes, and turns the rebalancing of pchannels on or off.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::PolicySet;
use super::publish::publish;
use super::read::{streaming_meta, streaming_node};
use crate::error::Rejection;
use crate::state::cluster::worker::FreezeWorkers;
use crate::state::engine::limits::{MAX_WORKERS, test_scaled};
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// A change to the WAL balance policy. Empty fields change nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BalancePolicyChange {
    pub allow_rebalance: Option<bool>,
    /// Server ids of streaming nodes that must not get further pchannels.
    pub freeze: Vec<i64>,
    /// Server ids of streaming nodes that may get pchannels again.
    pub defreeze: Vec<i64>,
}

impl Apply for BalancePolicyChange {
    const NAME: &'static str = "set_wal_balance_policy";
    type Reply = PolicySet;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<PolicySet, ApplyError> {
        let count = self.freeze.len().max(self.defreeze.len());
        if count > test_scaled(MAX_WORKERS) {
            return Err(Rejection::invalid(format!("{count} nodes are named, at most {MAX_WORKERS} may be")).into());
        }
        let defreeze: BTreeSet<i64> = self.defreeze.iter().copied().collect();
        if let Some(node) = self.freeze.iter().find(|id| defreeze.contains(id)) {
            return Err(Rejection::invalid(format!("node {node} is to be frozen and not to be frozen")).into());
        }
        let mut meta = streaming_meta(ctx.txn)?;
        let mut changed = set_frozen(ctx, &self.freeze, true)?;
        // Skip nodes that have left, because they are no longer frozen.
        let mut live_nodes = Vec::new();
        for id in &self.defreeze {
            if streaming_node(ctx.txn, *id)?.is_some() {
                live_nodes.push(*id);
            }
        }
        changed |= set_frozen(ctx, &live_nodes, false)?;
        if let Some(allow) = self.allow_rebalance {
            changed |= meta.rebalance_off == allow;
            meta.rebalance_off = !allow;
        }
        if changed {
            publish(ctx, &mut meta, true);
        }
        Ok(PolicySet { changed })
    }
}

impl fmt::Display for BalancePolicyChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "set wal balance policy allow_rebalance={:?}", self.allow_rebalance)?;
        write!(f, " freeze={:?} defreeze={:?}", self.freeze, self.defreeze)
    }
}

/// Freezes or unfreezes nodes. Returns whether anything changed.
fn set_frozen(ctx: &mut CommandContext<'_, '_>, ids: &[i64], frozen: bool) -> Result<bool, ApplyError> {
    if ids.is_empty() {
        return Ok(false);
    }
    Ok(FreezeWorkers { ids: ids.to_vec(), frozen }.apply(ctx)?.changed)
}
