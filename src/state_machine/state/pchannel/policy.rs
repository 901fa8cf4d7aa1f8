//! The operators' settings for the balance of pchannels.

use std::collections::BTreeSet;

use super::assign::publish;
use super::command::{PChannelReply, PolicyChange};
use super::read::{find, streaming, streaming_node};
use crate::error::Rejection;
use crate::state::context::{CommandContext, Refusal};
use crate::state::limits::{MAX_WORKERS, scaled};
use crate::state::name;
use crate::state::reply::Reply;
use crate::state::tables::PCHANNEL_ROWS;
use crate::state::worker::{WorkerCommand, WorkerReply};

/// The first apply version that limits the number of nodes in one change.
const BOUNDED_SINCE: u32 = 7;

pub(super) fn set(ctx: &mut CommandContext<'_, '_>, change: &PolicyChange) -> Result<PChannelReply, Refusal> {
    let named = change.freeze.len().max(change.defreeze.len());
    if ctx.apply_version >= BOUNDED_SINCE && named > scaled(MAX_WORKERS) {
        return Err(Rejection::invalid(format!("{named} nodes are named, at most {MAX_WORKERS} may be")).into());
    }
    let defreeze: BTreeSet<i64> = change.defreeze.iter().copied().collect();
    if let Some(both) = change.freeze.iter().find(|id| defreeze.contains(id)) {
        return Err(Rejection::invalid(format!("node {both} is to be frozen and not to be frozen")).into());
    }
    let mut common = streaming(ctx.txn)?;
    let mut changed = freeze(ctx, &change.freeze, true)?;
    // A node that has left is not frozen any more.
    let mut there = Vec::new();
    for id in &change.defreeze {
        if streaming_node(ctx.txn, *id)?.is_some() {
            there.push(*id);
        }
    }
    changed |= freeze(ctx, &there, false)?;
    if let Some(allow) = change.allow_rebalance {
        changed |= common.rebalance_off == allow;
        common.rebalance_off = !allow;
    }
    if changed {
        publish(ctx, &mut common, true);
    }
    Ok(PChannelReply::PolicySet { changed })
}

/// Freezes or unfreezes nodes. Returns whether anything changed.
fn freeze(ctx: &mut CommandContext<'_, '_>, ids: &[i64], frozen: bool) -> Result<bool, Refusal> {
    if ids.is_empty() {
        return Ok(false);
    }
    let done = WorkerCommand::Freeze { ids: ids.to_vec(), frozen }.apply(ctx)?;
    Ok(matches!(done, Reply::Worker(WorkerReply::Altered { changed: true, .. })))
}

pub(super) fn pin(
    ctx: &mut CommandContext<'_, '_>,
    channel: &str,
    node: Option<i64>,
) -> Result<PChannelReply, Refusal> {
    let shown = || name::shown(channel).escape_debug().to_string();
    let Some(mut row) = find(ctx.txn, channel)? else {
        return Err(Rejection::invalid(format!("there is no pchannel {}", shown())).into());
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
        let mut common = streaming(ctx.txn)?;
        publish(ctx, &mut common, true);
    }
    Ok(PChannelReply::Pinned { changed })
}
