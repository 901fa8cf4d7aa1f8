//! Changes the state of pchannels that are given as (name, term).

use std::{fmt, io};

use roost_machine::kv::Txn;

use super::Marked;
use super::publish::publish;
use super::read::{find, streaming_meta};
use super::validate::check_count;
use crate::pb::store;
use crate::pb::store::PChannelState;
use crate::state::catalog::name;
use crate::state::cluster::journal;
use crate::state::engine::limits::MAX_PCHANNEL_BATCH;
use crate::state::engine::tables::PCHANNEL_ROWS;
use crate::state::{ApplyError, CommandContext};

/// Applies `change` to each listed pchannel that is still in state `from` and at the listed term.
pub(super) fn transition(
    ctx: &mut CommandContext<'_, '_>,
    channels: &[(String, i64)],
    from: PChannelState,
    change: impl Fn(&mut Txn<'_>, u64, &mut store::PChannel) -> io::Result<()>,
) -> Result<Marked, ApplyError> {
    check_count(channels.len(), MAX_PCHANNEL_BATCH)?;
    let mut count = 0;
    for (name, term) in channels {
        let Some(mut row) = find(ctx.txn, name)? else { continue };
        if row.state() != from || row.term != *term {
            continue;
        }
        change(ctx.txn, ctx.now_ms, &mut row)?;
        row.changed_ms = ctx.now_ms;
        PCHANNEL_ROWS.put(ctx.txn, name, &row);
        let action = if row.state() == PChannelState::Assigned { "assigned" } else { "unavailable" };
        let detail = format!("node {}, term {term}", row.node.map_or(0, |node| node.server_id));
        journal::event(journal::CHANNEL, action, name).detail(detail).write(ctx)?;
        count += 1;
    }
    if count > 0 {
        let mut meta = streaming_meta(ctx.txn)?;
        publish(ctx, &mut meta, from == PChannelState::Assigned);
    }
    Ok(Marked { count })
}

pub(super) fn write_terms(f: &mut fmt::Formatter<'_>, verb: &str, channels: &[(String, i64)]) -> fmt::Result {
    f.write_str(verb)?;
    for (name, term) in channels {
        write!(f, " {}@{term}", name::escape(name))?;
    }
    Ok(())
}
