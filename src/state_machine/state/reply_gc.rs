//! Deletes the replies of ended sessions, a few at each apply. A session ends when its node restarts or is silent for
//! an hour. Time is the replicated clock and work is bounded, so an apply costs the same on every node.

use std::io;

use roost_raft::kv::Txn;

use super::dedup::delete_replies;
use super::limits::{REPLIES_PER_PAGE, SESSION_IDLE_MS, SWEEP_INTERVAL_MS, SWEEP_SESSIONS, scaled};
use super::tables::{REPLY_PAGES, RETIRED, SESSIONS};
use crate::pb::store;

/// Marks the session's replies for deletion by [`proceed`].
pub(super) fn retire(txn: &mut Txn<'_>, clock: &mut store::Clock, node: u64, row: &store::Session) -> io::Result<()> {
    // No replies are added to the last page any more, or a new boot starts a new page.
    REPLY_PAGES.delete(txn, &(node, row.boot, row.next_sequence / REPLIES_PER_PAGE));
    if row.forgotten_below >= row.next_sequence {
        return Ok(());
    }
    let key = (node, row.boot);
    let mut range = store::RetiredReplies { next_sequence: row.forgotten_below, end_sequence: row.next_sequence };
    match RETIRED.get(txn, &key)? {
        // The same boot was idle before, and some of its replies are still left.
        Some(earlier) => range.next_sequence = range.next_sequence.min(earlier.next_sequence),
        None => clock.retired = clock.retired.saturating_add(1),
    }
    RETIRED.put(txn, &key, &range);
    Ok(())
}

/// Does the bounded cleanup work of one apply.
pub(super) fn proceed(txn: &mut Txn<'_>, clock: &mut store::Clock) -> io::Result<()> {
    if clock.now_ms >= clock.next_sweep_ms {
        sweep(txn, clock)?;
    }
    if clock.retired > 0 {
        delete_some(txn, clock)?;
    }
    Ok(())
}

/// Returns the clock's row after [`proceed`] has failed, so that the next applies do not all fail in the same way.
pub(super) fn postponed(clock: store::Clock) -> store::Clock {
    store::Clock { next_sweep_ms: clock.now_ms.saturating_add(SWEEP_INTERVAL_MS), retired: 0, ..clock }
}

/// Checks the next few sessions and retires the idle ones. Their rows stay, and all their requests are now expired.
fn sweep(txn: &mut Txn<'_>, clock: &mut store::Clock) -> io::Result<()> {
    let page = SESSIONS.page(txn, &(), Some(&clock.sweep_cursor), scaled(SWEEP_SESSIONS))?;
    clock.sweep_cursor = match page.last() {
        Some(&(node, _)) if page.len() == scaled(SWEEP_SESSIONS) => node,
        _ => 0,
    };
    clock.next_sweep_ms = clock.now_ms.saturating_add(SWEEP_INTERVAL_MS);
    for (node, mut row) in page {
        let idle_ms = clock.now_ms.saturating_sub(row.last_active_ms);
        if idle_ms > SESSION_IDLE_MS && row.forgotten_below < row.next_sequence {
            retire(txn, clock, node, &row)?;
            row.acked_below = row.next_sequence;
            row.forgotten_below = row.next_sequence;
            SESSIONS.put(txn, &node, &row);
        }
    }
    Ok(())
}

fn delete_some(txn: &mut Txn<'_>, clock: &mut store::Clock) -> io::Result<()> {
    let Some(((node, boot), range)) = RETIRED.page(txn, &(), None, 1)?.pop() else {
        return Err(RETIRED.corrupt(&[], "the clock's row counts a missing row"));
    };
    let next_sequence = delete_replies(txn, node, boot, range.next_sequence, range.end_sequence)?;
    if next_sequence >= range.end_sequence {
        RETIRED.delete(txn, &(node, boot));
        clock.retired = clock.retired.saturating_sub(1);
    } else {
        RETIRED.put(txn, &(node, boot), &store::RetiredReplies { next_sequence, ..range });
    }
    Ok(())
}
