//! Operator controls for pchannel balancing: freezing nodes, pinning pchannels and disabling rebalancing.

use std::collections::BTreeSet;

use super::assign::publish;
use super::command::{BalancePolicyChange, PChannelReply};
use super::read::{find, streaming_meta, streaming_node};
use crate::error::Rejection;
use crate::state::catalog::name;
use crate::state::cluster::worker::{WorkerCommand, WorkerReply};
use crate::state::engine::context::{ApplyError, CommandContext};
use crate::state::engine::limits::{MAX_WORKERS, test_scaled};
use crate::state::engine::reply::Reply;
use crate::state::engine::tables::PCHANNEL_ROWS;

/// The first apply version that limits the number of nodes in one change.
const NODE_LIMIT_SINCE: u32 = 7;

pub(super) fn set(ctx: &mut CommandContext<'_, '_>, change: &BalancePolicyChange) -> Result<PChannelReply, ApplyError> {
    let count = change.freeze.len().max(change.defreeze.len());
    if ctx.apply_version >= NODE_LIMIT_SINCE && count > test_scaled(MAX_WORKERS) {
        return Err(Rejection::invalid(format!("{count} nodes are named, at most {MAX_WORKERS} may be")).into());
    }
    let defreeze: BTreeSet<i64> = change.defreeze.iter().copied().collect();
    if let Some(node) = change.freeze.iter().find(|id| defreeze.contains(id)) {
        return Err(Rejection::invalid(format!("node {node} is to be frozen and not to be frozen")).into());
    }
    let mut meta = streaming_meta(ctx.txn)?;
    let mut changed = set_frozen(ctx, &change.freeze, true)?;
    // Skip nodes that have left, because they are no longer frozen.
    let mut live_nodes = Vec::new();
    for id in &change.defreeze {
        if streaming_node(ctx.txn, *id)?.is_some() {
            live_nodes.push(*id);
        }
    }
    changed |= set_frozen(ctx, &live_nodes, false)?;
    if let Some(allow) = change.allow_rebalance {
        changed |= meta.rebalance_off == allow;
        meta.rebalance_off = !allow;
    }
    if changed {
        publish(ctx, &mut meta, true);
    }
    Ok(PChannelReply::PolicySet { changed })
}

/// Freezes or unfreezes nodes. Returns whether anything changed.
fn set_frozen(ctx: &mut CommandContext<'_, '_>, ids: &[i64], frozen: bool) -> Result<bool, ApplyError> {
    if ids.is_empty() {
        return Ok(false);
    }
    let reply = WorkerCommand::Freeze { ids: ids.to_vec(), frozen }.apply(ctx)?;
    Ok(matches!(reply, Reply::Worker(WorkerReply::Altered { changed: true, .. })))
}

pub(super) fn pin(
    ctx: &mut CommandContext<'_, '_>,
    channel: &str,
    node: Option<i64>,
) -> Result<PChannelReply, ApplyError> {
    let display_name = || name::truncate(channel).escape_debug().to_string();
    let Some(mut row) = find(ctx.txn, channel)? else {
        return Err(Rejection::invalid(format!("there is no pchannel {}", display_name())).into());
    };
    if let Some(id) = node
        && streaming_node(ctx.txn, id)?.is_none()
    {
        return Err(Rejection::invalid(format!("there is no live streaming node {id}")).into());
    }
    let pinned = node.unwrap_or(0);
    let changed = row.pinned != pinned;
    if changed {
        row.pinned = pinned;
        PCHANNEL_ROWS.put(ctx.txn, &row.name, &row);
        let mut meta = streaming_meta(ctx.txn)?;
        publish(ctx, &mut meta, true);
    }
    Ok(PChannelReply::Pinned { changed })
}
