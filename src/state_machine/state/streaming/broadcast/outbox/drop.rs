//! Enqueues the WAL message that drops a collection, and cancels the messages that it makes needless.

use std::io;

use super::collection::{is_rename, msg_base, to_shards};
use super::outgoing::{Outgoing, control_channel, database_name};
use super::pending::{PendingTasks, has_pending_create, has_type, pending_tasks};
use crate::pb::common::MsgType;
use crate::pb::messages::{DropCollectionMessageHeader, MessageType};
use crate::pb::msg::DropCollectionRequest;
use crate::pb::store;
use crate::state::engine::tables::{BROADCASTS, CHECKPOINTS};
use crate::state::streaming::broadcast::{message, task};
use crate::state::streaming::{pchannel, replayed_drop};
use crate::state::{ApplyError, CommandContext};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DropMessage {
    /// No node can have learned of the collection.
    Needless,
    /// It is sent without a flush.
    Queued,
    /// It waits until the leader has flushed the collection.
    Held { broadcast_id: i64 },
}

/// Announces a drop. Must be called before the rows are deleted.
pub(crate) fn collection_dropped(
    ctx: &mut CommandContext<'_, '_>,
    row: &store::Collection,
) -> Result<DropMessage, ApplyError> {
    let Some(control) = control_channel(ctx.txn)? else { return Ok(DropMessage::Needless) };
    if cancel_for_drop(ctx, row, None)? {
        return Ok(DropMessage::Needless);
    }
    let database = database_name(ctx.txn, row.database_id)?;
    let header = DropCollectionMessageHeader { collection_id: row.id, db_id: row.database_id };
    let body = DropCollectionRequest {
        base: msg_base(MsgType::DropCollection),
        db_name: database.clone(),
        collection_name: row.name.clone(),
        db_id: row.database_id,
        collection_id: row.id,
    };
    let outgoing = Outgoing::new(MessageType::DropCollection, &header, &body);
    let outgoing = Outgoing { is_drop: true, ..to_shards(ctx, outgoing, &control, &database, row) };
    if !ctx.rules.closes_dropped_collections() || !can_flush(ctx, row)? {
        // The collection's file resources must be kept until the nodes have consumed its WALs to the end.
        let ack_sync_up = ctx.rules.binds_file_resources() && !row.decoded_schema()?.file_resource_ids.is_empty();
        Outgoing { ack_sync_up, ..outgoing }.send(ctx)?;
        return Ok(DropMessage::Queued);
    }
    // Without a lock on the name, a new collection of that name does not wait for the flush.
    let broadcast_id = Outgoing { ack_sync_up: true, keys: Vec::new(), ..outgoing }.enqueue(ctx)?;
    let task = BROADCASTS.require(ctx.txn, &broadcast_id)?;
    BROADCASTS.put(ctx.txn, &broadcast_id, &store::BroadcastTask { awaits_flush: true, ..task });
    Ok(DropMessage::Held { broadcast_id })
}

/// A node flushes a vchannel only if it has a position to read it from, and has not closed it.
fn can_flush(ctx: &CommandContext<'_, '_>, row: &store::Collection) -> io::Result<bool> {
    let mut has_positions = true;
    for vchannel in &row.vchannels {
        has_positions &= CHECKPOINTS.get(ctx.txn, vchannel)?.is_some();
    }
    Ok((has_positions || has_pending_create(ctx, row.id)?) && !replayed_drop::has_closed_vchannel(ctx.txn, row)?)
}

/// Cancels the pending messages that a dropped collection no longer needs, apart from `queued_drop`. Returns true if
/// that includes its creation.
pub(crate) fn cancel_for_drop(
    ctx: &mut CommandContext<'_, '_>,
    row: &store::Collection,
    queued_drop: Option<i64>,
) -> Result<bool, ApplyError> {
    // After a restore, a WAL may already contain a drop that closed the vchannel. Nodes then reject its messages
    // forever, which would block this drop, so cancel begun tasks too.
    let PendingTasks { rows, is_complete } =
        pending_tasks(ctx, row.id, replayed_drop::has_closed_vchannel(ctx.txn, row)?)?;
    let is_create = |task: &store::BroadcastTask| has_type(task, &[MessageType::CreateCollection]);
    let created_ms = rows.iter().find(|task| is_create(task)).map(|task| task.created_ms);
    let never_seen = match created_ms.filter(|_| is_complete && queued_drop.is_none()) {
        // Nodes also receive the list of collections when they open a WAL.
        Some(since_ms) if ctx.rules.drop_reaches_fetched_collections() => {
            !pchannel::may_have_fetched_collections(ctx.txn, &row.pchannels, since_ms)?
        }
        since_ms => since_ms.is_some(),
    };
    for task in rows.into_iter().filter(|task| Some(task.id) != queued_drop) {
        // Keep the create, which tasks beyond the scan limit may need. Keep alias drops, as the drop lists no aliases.
        // Keep renames, which order the drop after the messages that locked the old name.
        let is_needed =
            is_create(&task) || has_type(&task, &[MessageType::DropAlias]) || is_uncancellable_rename(ctx, &task)?;
        if never_seen || !is_needed {
            task::remove(ctx, &task)?;
        }
    }
    Ok(never_seen)
}

fn is_uncancellable_rename(ctx: &CommandContext<'_, '_>, task: &store::BroadcastTask) -> io::Result<bool> {
    let is_alter = ctx.rules.renames_lock_names() && has_type(task, &[MessageType::AlterCollection]);
    Ok(is_alter && is_rename(&message::read_header(ctx.txn, task.id)?))
}
