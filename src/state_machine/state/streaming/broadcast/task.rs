//! The lifecycle of a broadcast task, which delivers one WAL message to several vchannels: submit, begin, acknowledge,
//! finish, sweep. In a task's row, `own` means that a catalog change created the task, rather than an RPC caller.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use roost_machine::injected_bug;
use roost_machine::kv::{Read, Txn};

use super::command::{AckBroadcast, BroadcastReply, SubmitBroadcast};
use super::message::{is_control_channel, to_pchannel};
use super::{lock, on_ack, replicate};
use crate::error::Rejection;
use crate::pb::store::{self, BroadcastState};
use crate::state::catalog::channel::ChannelNames;
use crate::state::cluster::id;
use crate::state::engine::context::{ApplyError, CommandContext};
use crate::state::engine::event::Event;
use crate::state::engine::limits::{
    MAX_BROADCAST_BATCH, MAX_BROADCAST_BYTES, MAX_BROADCAST_CHANNELS, MAX_BROADCAST_NAME_BYTES, MAX_CHECKPOINT_BYTES,
    MAX_PENDING_BROADCASTS, MAX_PENDING_BYTES, MAX_PROPERTIES, MAX_RESOURCE_KEYS, MAX_SYNC_UP_CHANNELS, MAX_TOMBSTONES,
    test_scaled,
};
use crate::state::engine::tables::{
    BROADCAST_MESSAGES, BROADCAST_STATES, BROADCAST_TOTALS, BROADCASTS, SUBJECT_BROADCASTS,
};
use crate::state::streaming::pchannel;

type TaskResult = Result<BroadcastReply, ApplyError>;

/// The first apply version that requires a caller's vchannels to be on this cluster's pchannels, limits the vchannels
/// of an `ack_sync_up` task, and never evicts the tombstone of the task that has just finished.
const STRICT_CHECKS_SINCE: u32 = 7;
/// The first apply version with notices: catalog tasks for the control channel, which take no locks.
const NOTICES_SINCE: u32 = 11;
/// The first apply version in which an acknowledgement marks its task as begun.
pub const ACK_BEGINS_SINCE: u32 = 12;

pub(super) fn submit(ctx: &mut CommandContext<'_, '_>, command: &SubmitBroadcast) -> TaskResult {
    validate(command)?;
    replicate::check_primary(ctx)?;
    if ctx.apply_version >= STRICT_CHECKS_SINCE {
        check_channels(ctx.txn, command)?;
    }
    let id = insert(ctx, command, &TaskOrigin::Caller)?;
    Ok(BroadcastReply::Submitted { id })
}

/// Takes over a task that Milvus' coordinator has begun. `acks` are the acknowledgements that it had received.
pub(crate) fn adopt(
    ctx: &mut CommandContext<'_, '_>,
    command: &SubmitBroadcast,
    subject_id: i64,
    acks: &AckBroadcast,
) -> Result<(), ApplyError> {
    validate(command)?;
    check_channels(ctx.txn, command)?;
    let id = acks.id;
    if id <= 0 || BROADCASTS.get(ctx.txn, &id)?.is_some() {
        return Err(Rejection::invalid(format!("the id of broadcast {id} is invalid or taken")).into());
    }
    insert(ctx, command, &TaskOrigin::Adopted { id, subject_id })?;
    ack(ctx, acks).map(drop)
}

/// Runs the checks that need no stored state.
fn validate(command: &SubmitBroadcast) -> Result<(), Rejection> {
    let SubmitBroadcast { payload, properties, vchannels, keys, .. } = command;
    if vchannels.is_empty() || vchannels.len() > MAX_BROADCAST_CHANNELS {
        let detail = format!("a broadcast goes to 1..={MAX_BROADCAST_CHANNELS} vchannels, got {}", vchannels.len());
        return Err(Rejection::invalid(detail));
    }
    if vchannels.iter().collect::<BTreeSet<_>>().len() < vchannels.len() {
        return Err(Rejection::invalid("a broadcast names each vchannel once"));
    }
    if keys.len() > MAX_RESOURCE_KEYS {
        return Err(Rejection::invalid(format!("{} resource keys, at most {MAX_RESOURCE_KEYS}", keys.len())));
    }
    let mut names = vchannels.iter().chain(keys.iter().map(|key| &key.key));
    if vchannels.iter().any(String::is_empty) || names.any(|name| name.len() > MAX_BROADCAST_NAME_BYTES) {
        let detail =
            format!("a vchannel's name has 1..={MAX_BROADCAST_NAME_BYTES} bytes, a resource key at most as many");
        return Err(Rejection::invalid(detail));
    }
    let bytes = message_size(payload, properties);
    if bytes > MAX_BROADCAST_BYTES || properties.len() > MAX_PROPERTIES {
        let detail = format!("a message of {bytes} bytes, at most {MAX_BROADCAST_BYTES}");
        return Err(Rejection::ParameterTooLarge { detail });
    }
    Ok(())
}

/// Rejects vchannels without a pchannel: no node would ever own them, and the message would stay pending forever.
fn check_channels(read: &dyn Read, command: &SubmitBroadcast) -> Result<(), ApplyError> {
    let count = command.vchannels.len();
    if command.ack_sync_up && count > MAX_SYNC_UP_CHANNELS {
        let detail = format!("{count} vchannels that acknowledge by themselves, at most {MAX_SYNC_UP_CHANNELS}");
        return Err(Rejection::invalid(detail).into());
    }
    let pchannels = pchannel::count(read)?;
    let names = ChannelNames::read(read)?;
    let has_pchannel =
        |vchannel: &&String| names.number(to_pchannel(vchannel)).is_some_and(|number| number < pchannels);
    match command.vchannels.iter().find(|vchannel| !has_pchannel(vchannel)) {
        Some(vchannel) => {
            let pchannel = to_pchannel(vchannel).escape_debug();
            let vchannel = vchannel.escape_debug();
            Err(Rejection::invalid(format!("vchannel {vchannel}: there is no pchannel {pchannel}")).into())
        }
        None => Ok(()),
    }
}

fn message_size(payload: &[u8], properties: &[(String, String)]) -> usize {
    payload.len() + properties.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>()
}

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
    let (own, subject_id, is_drop, is_create) = match *origin {
        TaskOrigin::Caller => (false, 0, false, false),
        TaskOrigin::Catalog { subject_id, is_drop, is_create, .. } => (true, subject_id, is_drop, is_create),
        TaskOrigin::Adopted { subject_id, .. } => (true, subject_id, true, false),
    };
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
        own,
        creates: is_create,
        is_notice: ctx.apply_version >= NOTICES_SINCE && is_notice(command, origin),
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

pub(super) fn begin(ctx: &mut CommandContext<'_, '_>, ids: &[i64]) -> TaskResult {
    check_batch_size(ids)?;
    let mut begun = Vec::with_capacity(ids.len());
    for &id in ids {
        let Some(mut row) = get_pending(ctx.txn, id)? else { continue };
        if !row.begun {
            if row.awaits_flush || lock::find_blocker(ctx.txn, &row)?.is_some() {
                continue;
            }
            row.begun = true;
            BROADCASTS.put(ctx.txn, &id, &row);
            ctx.events.push(Event::BroadcastChanged { id });
        }
        begun.push(id);
    }
    Ok(BroadcastReply::Begun { ids: begun })
}

pub(super) fn ack(ctx: &mut CommandContext<'_, '_>, command: &AckBroadcast) -> TaskResult {
    let id = command.id;
    let Some(mut row) = BROADCASTS.get(ctx.txn, &id)? else { return Ok(BroadcastReply::Acked { left: None }) };
    if !row.begun && (ctx.apply_version < ACK_BEGINS_SINCE || injected_bug::is_active("refuse-early-ack")) {
        return Err(Rejection::invalid(format!("broadcast {id} has not begun")).into());
    }
    // After a restore, a WAL may have the message of an unbegun task. Its node would retry a rejected ack forever.
    let newly_begun = !std::mem::replace(&mut row.begun, true);
    row.awaits_flush = false;
    let indexes: BTreeMap<String, usize> =
        row.channels.iter().enumerate().map(|(i, channel)| (channel.vchannel.clone(), i)).collect();
    let mut new_acks = Vec::new();
    for (vchannel, checkpoint) in &command.checkpoints {
        if checkpoint.len() > MAX_CHECKPOINT_BYTES {
            let detail = format!("a checkpoint of {} bytes, at most {MAX_CHECKPOINT_BYTES}", checkpoint.len());
            return Err(Rejection::ParameterTooLarge { detail }.into());
        }
        let Some(channel) = indexes.get(vchannel).and_then(|i| row.channels.get_mut(*i)) else {
            let detail = format!("broadcast {id} is not for vchannel {vchannel}");
            return Err(Rejection::invalid(detail).into());
        };
        if !channel.acked {
            channel.acked = true;
            channel.checkpoint.clone_from(checkpoint);
            new_acks.push((vchannel.clone(), checkpoint.clone()));
        }
    }
    on_ack::record(ctx, &row, &new_acks)?;
    on_ack::record_duplicates(ctx, &row, &command.checkpoints)?;
    let unacked = row.unacked();
    if row.is_pending() && unacked == 0 && command.finish {
        make_tombstone(ctx, row)?;
    } else if newly_begun || !new_acks.is_empty() {
        BROADCASTS.put(ctx.txn, &id, &row);
        ctx.events.push(Event::BroadcastChanged { id });
    }
    Ok(BroadcastReply::Acked { left: Some(u32::try_from(unacked).unwrap_or(u32::MAX)) })
}

pub(super) fn finish(ctx: &mut CommandContext<'_, '_>, id: i64) -> TaskResult {
    match get_pending(ctx.txn, id)? {
        Some(row) if row.unacked() == 0 => {
            make_tombstone(ctx, row)?;
            Ok(BroadcastReply::Finished { changed: true })
        }
        _ => Ok(BroadcastReply::Finished { changed: false }),
    }
}

pub(super) fn abandon(ctx: &mut CommandContext<'_, '_>, id: i64) -> TaskResult {
    match get_pending(ctx.txn, id)? {
        Some(row) if !row.begun && !row.own => {
            remove(ctx, &row)?;
            Ok(BroadcastReply::Abandoned { changed: true })
        }
        _ => Ok(BroadcastReply::Abandoned { changed: false }),
    }
}

pub(super) fn sweep(ctx: &mut CommandContext<'_, '_>, ids: &[i64]) -> TaskResult {
    check_batch_size(ids)?;
    let mut count = 0;
    for &id in ids {
        if BROADCASTS.get(ctx.txn, &id)?.is_some_and(|row| row.state() == BroadcastState::Tombstone) {
            delete_tombstone(ctx, id)?;
            count += 1;
        }
    }
    Ok(BroadcastReply::Swept { count })
}

pub(super) fn check_batch_size(ids: &[i64]) -> Result<(), Rejection> {
    match ids.len() {
        0..=MAX_BROADCAST_BATCH => Ok(()),
        count => Err(Rejection::invalid(format!("{count} broadcasts named, at most {MAX_BROADCAST_BATCH}"))),
    }
}

fn get_pending(txn: &Txn<'_>, id: i64) -> io::Result<Option<store::BroadcastTask>> {
    Ok(BROADCASTS.get(txn, &id)?.filter(store::BroadcastTask::is_pending))
}

/// Turns a task into a tombstone. Releases its resources and deletes its message.
fn make_tombstone(ctx: &mut CommandContext<'_, '_>, mut row: store::BroadcastTask) -> Result<(), ApplyError> {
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
        let can_evict = |other: i64| other != id || ctx.apply_version < STRICT_CHECKS_SINCE;
        if let Some(((_, oldest), _)) = candidates.into_iter().find(|((_, other), _)| can_evict(*other)) {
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

fn delete_tombstone(ctx: &mut CommandContext<'_, '_>, id: i64) -> Result<(), ApplyError> {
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
