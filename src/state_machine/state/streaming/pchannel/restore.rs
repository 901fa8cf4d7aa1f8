//! Prepares the pchannels of a new cluster that is created from a backup.

use std::io;

use roost_machine::kv::Txn;

use super::read::{all, streaming_meta};
use crate::pb::store::{PChannel, PChannelState};
use crate::state::CommandContext;
use crate::state::engine::tables::{PCHANNEL_ROWS, PCHANNEL_TERMS, PCHANNELS_ASSIGNING, STREAMING};
use crate::state::streaming::quarantine;

/// Far above any real assignment rate, so clock-derived terms soon exceed even the margin added by `skip_terms`.
const TERMS_PER_MS: i64 = 1 << 10;
/// Reached in the year 2109. Whatever the clock says, terms stay below 2^53, where JSON's numbers are exact.
const MAX_CLOCK_TERM: i64 = 1 << 52;

/// Whether the pchannel is about to get its first node in a restored cluster.
pub(super) fn is_first_assignment(ctx: &CommandContext<'_, '_>, row: &PChannel) -> io::Result<bool> {
    Ok(ctx.rules.restored_terms_follow_clock() && row.node.is_none() && quarantine::is_restored(ctx.txn)?)
}

/// Returns the lowest term for a pchannel's first assignment in a restored cluster. It is derived from the clock,
/// because other restores, unknown to the backup, may have used the same WAL.
pub(super) fn min_first_term(now_ms: u64) -> i64 {
    i64::try_from(now_ms).unwrap_or(i64::MAX).saturating_mul(TERMS_PER_MS).min(MAX_CLOCK_TERM)
}

/// During a quarantine, forgets when the pchannels were last opened. That time is from the replicated clock, which may
/// be ahead of the quarantine's end and would then make their WALs look replayed.
pub(super) fn reset_last_assigned(ctx: &mut CommandContext<'_, '_>, channels: &[(String, i64)]) -> io::Result<()> {
    if !ctx.rules.restored_terms_follow_clock() || quarantine::duration(ctx.txn)?.is_none() {
        return Ok(());
    }
    for (name, _) in channels {
        if let Some(row) = PCHANNEL_ROWS.get(ctx.txn, name)? {
            PCHANNEL_ROWS.put(ctx.txn, name, &PChannel { last_assigned_ms: 0, ..row });
        }
    }
    Ok(())
}

/// Skips `margin` terms and revisions, because the old cluster may have used some after the backup. Also unassigns
/// every pchannel.
pub fn skip_terms(txn: &mut Txn<'_>, margin: u32) -> io::Result<()> {
    let mut meta = streaming_meta(txn)?;
    let rows = all(txn)?;
    if rows.is_empty() && meta.revision == 0 {
        return Ok(());
    }
    for mut row in rows {
        row.term = row.term.saturating_add(margin.into());
        row.histories.clear();
        row.node = None;
        row.set_state(PChannelState::Unavailable);
        PCHANNELS_ASSIGNING.delete(txn, &row.name);
        PCHANNEL_ROWS.put(txn, &row.name, &row);
    }
    // The term history would leak otherwise: each new term only deletes the entry a fixed number of terms before it.
    PCHANNEL_TERMS.clear(txn)?;
    meta.revision = meta.revision.saturating_add(margin.into());
    STREAMING.put(txn, &(), &meta);
    Ok(())
}
