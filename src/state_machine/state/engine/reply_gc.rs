//! Garbage-collects the replies stored for request deduplication. Each Roost node has a session, which ends when the
//! node restarts (a new `boot`) or idles for an hour. The work per apply is bounded and the same on every node. The
//! replicated clock times it, and the clock's row also holds its progress.

use std::io;

use roost_machine::kv::Txn;

use super::dedup::delete_replies;
use super::limits::{REPLIES_PER_PAGE, SESSION_IDLE_MS, SWEEP_INTERVAL_MS, SWEEP_SESSIONS, test_scaled};
use super::tables::{REPLY_PAGES, RETIRED_REPLIES, SESSIONS};
use crate::pb::store;

/// Marks the session's replies for deletion by [`step`]. Sequences below `forgotten_below` are already deleted.
pub(crate) fn retire(txn: &mut Txn<'_>, clock: &mut store::Clock, node: u64, row: &store::Session) -> io::Result<()> {
    // The last page gets no more replies, and a restarted node starts a new page.
    REPLY_PAGES.delete(txn, &(node, row.boot, row.next_sequence / REPLIES_PER_PAGE));
    if row.forgotten_below >= row.next_sequence {
        return Ok(());
    }
    let key = (node, row.boot);
    let mut range = store::RetiredReplies { next_sequence: row.forgotten_below, end_sequence: row.next_sequence };
    match RETIRED_REPLIES.get(txn, &key)? {
        // The session was already retired once in this boot, and some of those replies remain.
        Some(earlier) => range.next_sequence = range.next_sequence.min(earlier.next_sequence),
        None => clock.retired = clock.retired.saturating_add(1),
    }
    RETIRED_REPLIES.put(txn, &key, &range);
    Ok(())
}

/// Does the bounded cleanup work of one apply.
pub(crate) fn step(txn: &mut Txn<'_>, clock: &mut store::Clock) -> io::Result<()> {
    if clock.now_ms >= clock.next_sweep_ms {
        sweep(txn, clock)?;
    }
    if clock.retired > 0 {
        delete_batch(txn, clock)?;
    }
    Ok(())
}

/// Returns the clock's row after [`step`] has failed, so that the next applies do not all fail in the same way.
pub(crate) fn postpone(clock: store::Clock) -> store::Clock {
    store::Clock { next_sweep_ms: clock.now_ms.saturating_add(SWEEP_INTERVAL_MS), retired: 0, ..clock }
}

/// Checks the next few sessions and retires the idle ones. Their rows stay, and all their requests are now expired.
fn sweep(txn: &mut Txn<'_>, clock: &mut store::Clock) -> io::Result<()> {
    let page = SESSIONS.page(txn, &(), Some(&clock.sweep_cursor), test_scaled(SWEEP_SESSIONS))?;
    clock.sweep_cursor = match page.last() {
        Some(&(node, _)) if page.len() == test_scaled(SWEEP_SESSIONS) => node,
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

fn delete_batch(txn: &mut Txn<'_>, clock: &mut store::Clock) -> io::Result<()> {
    let Some(((node, boot), range)) = RETIRED_REPLIES.page(txn, &(), None, 1)?.pop() else {
        return Err(RETIRED_REPLIES.corrupt(&[], "the clock's row counts a missing row"));
    };
    let next_sequence = delete_replies(txn, node, boot, range.next_sequence, range.end_sequence)?;
    if next_sequence >= range.end_sequence {
        RETIRED_REPLIES.delete(txn, &(node, boot));
        clock.retired = clock.retired.saturating_sub(1);
    } else {
        RETIRED_REPLIES.put(txn, &(node, boot), &store::RetiredReplies { next_sequence, ..range });
    }
    Ok(())
}
