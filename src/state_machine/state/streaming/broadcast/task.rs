//! The rows of a broadcast task, from its creation to the deletion of its tombstone. In a row, `own` means that a
//! catalog change created the task, rather than an RPC caller.

use std::io;

use roost_machine::kv::Txn;

use super::lock;
use super::message::is_control_channel;
use super::submit::SubmitBroadcast;
use crate::error::Rejection;
use crate::pb::store;
use crate::pb::store::BroadcastState;
use crate::state::cluster::id;
use crate::state::engine::limits::{
    MAX_BROADCAST_BATCH, MAX_PENDING_BROADCASTS, MAX_PENDING_BYTES, MAX_TOMBSTONES, test_scaled,
};
use crate::state::engine::tables::{
    BROADCAST_MESSAGES, BROADCAST_STATES, BROADCAST_TOTALS, BROADCASTS, SUBJECT_BROADCASTS,
};
use crate::state::{ApplyError, CommandContext, Event};

#[derive(Clone, Copy, Debug)]
pub(super) enum TaskOrigin {
    Caller,
    /// A catalog or RBAC change in this cluster.
    Catalog {
        /// The id of the object that the message is about, as in `store.BroadcastTask`.
        subject_id: i64,
        /// Whether the message announces a removal. Removals are accepted beyond the limits, because the number of
        /// existing objects bounds them.
        is_drop: bool,
        /// Whether the message announces a new object.
        is_create: bool,
        /// Whether this is a late CreateCollection for a collection that predates the first streaming node.
        is_backfill: bool,
    },
    /// A task taken over from Milvus during migration. Some WALs may already have the message under this id.
    Adopted {
        id: i64,
        subject_id: i64,
    },
}

pub(super) fn insert(
    ctx: &mut CommandContext<'_, '_>,
    command: &SubmitBroadcast,
    origin: &TaskOrigin,
) -> Result<i64, ApplyError> {
    let subject_id = match *origin {
        TaskOrigin::Caller => 0,
        TaskOrigin::Catalog { subject_id, .. } | TaskOrigin::Adopted { subject_id, .. } => subject_id,
    };
    let is_drop = matches!(origin, TaskOrigin::Catalog { is_drop: true, .. } | TaskOrigin::Adopted { .. });
    let bytes = message_size(&command.payload, &command.properties) as u64;
    reserve_capacity(ctx, bytes, is_drop)?;
    let id = match *origin {
        TaskOrigin::Adopted { id, .. } => id,
        TaskOrigin::Caller | TaskOrigin::Catalog { .. } => id::alloc(ctx, 1)?,
    };
    let channel = |vchannel: &String| store::BroadcastChannel { vchannel: vchannel.clone(), ..Default::default() };
    let row = store::BroadcastTask {
        id,
        message_type: command.message_type,
        state: BroadcastState::Pending.into(),
        begun: matches!(origin, TaskOrigin::Adopted { .. }),
        channels: command.vchannels.iter().map(channel).collect(),
        keys: lock::normalize(&command.keys),
        ack_sync_up: command.ack_sync_up,
        subject_id,
        bytes,
        created_ms: ctx.now_ms,
        tombstone_ms: 0,
        own: !matches!(origin, TaskOrigin::Caller),
        creates: matches!(origin, TaskOrigin::Catalog { is_create: true, .. }),
        is_notice: ctx.rules.notices_take_no_locks() && is_notice(command, origin),
        is_belated: matches!(origin, TaskOrigin::Catalog { is_backfill: true, .. }),
        awaits_flush: false,
    };
    let property = |(key, value): &(String, String)| store::Property { key: key.clone(), value: value.clone() };
    let message = store::BroadcastMessage {
        payload: command.payload.clone(),
        properties: command.properties.iter().map(property).collect(),
    };
    BROADCASTS.put(ctx.txn, &id, &row);
    BROADCAST_MESSAGES.put(ctx.txn, &id, &message);
    BROADCAST_STATES.put(ctx.txn, &(state_key(BroadcastState::Pending), id), &store::Present {});
    if subject_id != 0 {
        SUBJECT_BROADCASTS.put(ctx.txn, &(subject_id, id), &store::Present {});
    }
    lock::acquire(ctx.txn, &row);
    ctx.events.push(Event::BroadcastChanged { id });
    Ok(id)
}

pub(super) fn message_size(payload: &[u8], properties: &[(String, String)]) -> usize {
    payload.len() + properties.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>()
}

/// Adds a new task to the pending totals. Fails if the queue is full, unless the task is a drop.
fn reserve_capacity(ctx: &mut CommandContext<'_, '_>, bytes: u64, is_drop: bool) -> Result<(), ApplyError> {
    let mut totals = BROADCAST_TOTALS.get_or_default(ctx.txn, &())?;
    totals.pending = totals.pending.saturating_add(1);
    totals.pending_bytes = totals.pending_bytes.saturating_add(bytes);
    let too_many = totals.pending > MAX_PENDING_BROADCASTS || totals.pending_bytes > MAX_PENDING_BYTES;
    if too_many && !is_drop {
        let detail = format!(
            "{} messages of {} bytes wait for streaming nodes, at most {MAX_PENDING_BROADCASTS} of {MAX_PENDING_BYTES}",
            totals.pending, totals.pending_bytes
        );
        return Err(Rejection::QuotaExceeded { detail }.into());
    }
    BROADCAST_TOTALS.put(ctx.txn, &(), &totals);
    Ok(())
}

/// Whether no node acts on the message. A message without a subject is cluster-wide, so nodes act on it in any channel.
fn is_notice(command: &SubmitBroadcast, origin: &TaskOrigin) -> bool {
    let has_subject = matches!(origin, TaskOrigin::Catalog { subject_id, .. } if *subject_id != 0);
    has_subject && matches!(command.vchannels.as_slice(), [only] if is_control_channel(only))
}

pub(super) fn check_batch_size(ids: &[i64]) -> Result<(), Rejection> {
    match ids.len() {
        0..=MAX_BROADCAST_BATCH => Ok(()),
        count => Err(Rejection::invalid(format!("{count} broadcasts named, at most {MAX_BROADCAST_BATCH}"))),
    }
}

pub(super) fn get_pending(txn: &Txn<'_>, id: i64) -> io::Result<Option<store::BroadcastTask>> {
    Ok(BROADCASTS.get(txn, &id)?.filter(store::BroadcastTask::is_pending))
}

/// Turns a task into a tombstone. Releases its resources and deletes its message.
pub(super) fn make_tombstone(
    ctx: &mut CommandContext<'_, '_>,
    mut row: store::BroadcastTask,
) -> Result<(), ApplyError> {
    let id = row.id;
    clear_pending(ctx, &row)?;
    row.state = BroadcastState::Tombstone.into();
    row.tombstone_ms = ctx.now_ms;
    BROADCASTS.put(ctx.txn, &id, &row);
    BROADCAST_STATES.put(ctx.txn, &(state_key(BroadcastState::Tombstone), id), &store::Present {});
    let mut totals = BROADCAST_TOTALS.get_or_default(ctx.txn, &())?;
    totals.tombstones = totals.tombstones.saturating_add(1);
    BROADCAST_TOTALS.put(ctx.txn, &(), &totals);
    ctx.events.push(Event::BroadcastChanged { id });
    if totals.tombstones > test_scaled(MAX_TOMBSTONES) {
        let candidates = BROADCAST_STATES.page(ctx.txn, &state_key(BroadcastState::Tombstone), None, 2)?;
        // Keep this task even if it is the oldest, because its caller may not have seen the result yet.
        if let Some(((_, oldest), _)) = candidates.into_iter().find(|((_, other), _)| *other != id) {
            delete_tombstone(ctx, oldest)?;
        }
    }
    Ok(())
}

/// Deletes a pending task without leaving a tombstone.
pub(super) fn remove(ctx: &mut CommandContext<'_, '_>, row: &store::BroadcastTask) -> Result<(), ApplyError> {
    clear_pending(ctx, row)?;
    BROADCASTS.delete(ctx.txn, &row.id);
    ctx.events.push(Event::BroadcastChanged { id: row.id });
    Ok(())
}

fn clear_pending(ctx: &mut CommandContext<'_, '_>, row: &store::BroadcastTask) -> Result<(), ApplyError> {
    let id = row.id;
    lock::release(ctx.txn, row);
    BROADCAST_MESSAGES.delete(ctx.txn, &id);
    BROADCAST_STATES.delete(ctx.txn, &(state_key(BroadcastState::Pending), id));
    if row.subject_id != 0 {
        SUBJECT_BROADCASTS.delete(ctx.txn, &(row.subject_id, id));
    }
    let mut totals = BROADCAST_TOTALS.get_or_default(ctx.txn, &())?;
    let underflow = || BROADCAST_TOTALS.corrupt(&BROADCAST_TOTALS.key(&()), "wrong count of pending tasks");
    totals.pending = totals.pending.checked_sub(1).ok_or_else(underflow)?;
    totals.pending_bytes = totals.pending_bytes.checked_sub(row.bytes).ok_or_else(underflow)?;
    BROADCAST_TOTALS.put(ctx.txn, &(), &totals);
    Ok(())
}

pub(super) fn delete_tombstone(ctx: &mut CommandContext<'_, '_>, id: i64) -> Result<(), ApplyError> {
    BROADCASTS.delete(ctx.txn, &id);
    BROADCAST_STATES.delete(ctx.txn, &(state_key(BroadcastState::Tombstone), id));
    let mut totals = BROADCAST_TOTALS.get_or_default(ctx.txn, &())?;
    let underflow = || BROADCAST_TOTALS.corrupt(&BROADCAST_TOTALS.key(&()), "wrong count of tombstones");
    totals.tombstones = totals.tombstones.checked_sub(1).ok_or_else(underflow)?;
    BROADCAST_TOTALS.put(ctx.txn, &(), &totals);
    ctx.events.push(Event::BroadcastChanged { id });
    Ok(())
}

/// Encodes the state for the keys of `BROADCAST_STATES`.
pub(super) fn state_key(state: BroadcastState) -> u8 {
    // Milvus' enum values are at most 5.
    u8::try_from(i32::from(state)).unwrap_or(u8::MAX)
}
