//! Prepares the pchannels of a new cluster that is created from a backup.

use std::io;

use roost_raft::kv::Txn;

use super::read::{all, streaming};
use crate::pb::store::{PChannel, PChannelState};
use crate::state::context::CommandContext;
use crate::state::quarantine;
use crate::state::tables::{PCHANNEL_ROWS, PCHANNEL_TERMS, PCHANNELS_ASSIGNING, STREAMING};

/// The first apply version whose terms go on from the time after a restore.
const TIMED_SINCE: u32 = 12;
/// Far more than are ever assigned. The time also passes the margin of a restore within its quarantine.
const TERMS_PER_MS: i64 = 1 << 10;
/// Reached in the year 2109. Whatever the clock says, terms stay below 2^53, where JSON's numbers are exact.
const HIGHEST_TIMED: i64 = 1 << 52;

/// Returns the lowest term under which the pchannel may be assigned now. Its first term in a restored cluster goes on
/// from the time, because other restores, of which the backup knows nothing, may have used the same WAL.
pub(super) fn lowest_term(ctx: &CommandContext<'_, '_>, row: &PChannel) -> io::Result<i64> {
    if ctx.apply_version < TIMED_SINCE || row.node.is_some() || !quarantine::is_restored(ctx.txn)? {
        return Ok(0);
    }
    Ok(i64::try_from(ctx.now_ms).unwrap_or(i64::MAX).saturating_mul(TERMS_PER_MS).min(HIGHEST_TIMED))
}

/// Skips `margin` terms and revisions, because the old cluster may have used some after the backup. No node holds a
/// pchannel any more.
pub fn skip_terms(txn: &mut Txn<'_>, margin: u32) -> io::Result<()> {
    let mut common = streaming(txn)?;
    let rows = all(txn)?;
    if rows.is_empty() && common.revision == 0 {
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
    // Kept terms would never be deleted: each new term deletes the one a fixed number of terms earlier.
    PCHANNEL_TERMS.clear(txn)?;
    common.revision = common.revision.saturating_add(margin.into());
    STREAMING.put(txn, &(), &common);
    Ok(())
}
