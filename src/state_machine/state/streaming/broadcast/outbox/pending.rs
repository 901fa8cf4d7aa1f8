//! Finds and cancels the messages that a subject still has in the outbox.

use std::io;

use crate::pb::messages::MessageType;
use crate::pb::store;
use crate::state::engine::limits::{MAX_SCANNED_BROADCASTS, test_scaled};
use crate::state::engine::tables::{BROADCASTS, SUBJECT_BROADCASTS};
use crate::state::streaming::broadcast::{message, task};
use crate::state::{ApplyError, CommandContext};

/// A subject's pending tasks, oldest first.
pub(super) struct PendingTasks {
    pub rows: Vec<store::BroadcastTask>,
    /// False if the scan hit its limit, so the subject may have more tasks.
    pub is_complete: bool,
}

fn unstarted_tasks(ctx: &CommandContext<'_, '_>, subject_id: i64) -> io::Result<PendingTasks> {
    pending_tasks(ctx, subject_id, false)
}

pub(super) fn pending_tasks(
    ctx: &CommandContext<'_, '_>,
    subject_id: i64,
    include_begun: bool,
) -> io::Result<PendingTasks> {
    let page = SUBJECT_BROADCASTS.page(ctx.txn, &subject_id, None, test_scaled(MAX_SCANNED_BROADCASTS))?;
    let is_complete = page.len() < test_scaled(MAX_SCANNED_BROADCASTS);
    let mut rows = Vec::new();
    for ((_, id), _) in page {
        let row = BROADCASTS.require(ctx.txn, &id)?;
        if include_begun || !row.begun {
            rows.push(row);
        }
    }
    Ok(PendingTasks { rows, is_complete })
}

pub(super) fn has_type(row: &store::BroadcastTask, kinds: &[MessageType]) -> bool {
    kinds.iter().any(|kind| i32::from(*kind) == row.message_type)
}

/// Cancels tasks of these types that have not begun. Returns the tasks and their messages' headers.
pub(super) fn cancel_unstarted<H: prost::Message + Default>(
    ctx: &mut CommandContext<'_, '_>,
    subject_id: i64,
    kinds: &[MessageType],
    should_cancel: impl Fn(&store::BroadcastTask, &H) -> bool,
) -> Result<Vec<(store::BroadcastTask, H)>, ApplyError> {
    let mut cancelled = Vec::new();
    for row in unstarted_tasks(ctx, subject_id)?.rows {
        if !has_type(&row, kinds) {
            continue;
        }
        let header = message::read_header(ctx.txn, row.id)?;
        if should_cancel(&row, &header) {
            task::remove(ctx, &row)?;
            cancelled.push((row, header));
        }
    }
    Ok(cancelled)
}

/// Like [`cancel_unstarted`], but decides by the header alone and returns only the headers.
pub(super) fn supersede<H: prost::Message + Default>(
    ctx: &mut CommandContext<'_, '_>,
    subject_id: i64,
    kinds: &[MessageType],
    should_cancel: impl Fn(&H) -> bool,
) -> Result<Vec<H>, ApplyError> {
    let cancelled = cancel_unstarted(ctx, subject_id, kinds, |_, header: &H| should_cancel(header))?;
    Ok(cancelled.into_iter().map(|(_, header)| header).collect())
}

/// Cancels a create message that has not begun. Returns true on success, in which case no drop message is needed.
pub(super) fn cancel_create<H: prost::Message + Default>(
    ctx: &mut CommandContext<'_, '_>,
    subject_id: i64,
    kind: MessageType,
    is_match: impl Fn(&H) -> bool,
) -> Result<bool, ApplyError> {
    // Tasks beyond the scan limit may depend on the create.
    Ok(unstarted_tasks(ctx, subject_id)?.is_complete && !supersede(ctx, subject_id, &[kind], is_match)?.is_empty())
}

pub(super) fn has_pending_create(ctx: &CommandContext<'_, '_>, collection_id: i64) -> io::Result<bool> {
    for ((_, id), _) in SUBJECT_BROADCASTS.page(ctx.txn, &collection_id, None, test_scaled(MAX_SCANNED_BROADCASTS))? {
        if BROADCASTS.get(ctx.txn, &id)?.is_some_and(|row| has_type(&row, &[MessageType::CreateCollection])) {
            return Ok(true);
        }
    }
    Ok(false)
}
