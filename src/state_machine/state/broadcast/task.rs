//! The life cycle of a task: submitted, begun, acknowledged, finished, swept.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use roost_raft::kv::{Read, Txn};
use roost_raft::mutation;

use super::command::{Acked, BroadcastReply, Submit};
use super::message::{is_control_channel, pchannel_of};
use super::{arrived, lock, replicate};
use crate::error::Rejection;
use crate::pb::store::{self, BroadcastState};
use crate::state::channel::ChannelNames;
use crate::state::context::{CommandContext, Refusal};
use crate::state::event::Event;
use crate::state::limits::{
    MAX_BROADCAST_BYTES, MAX_BROADCAST_CHANNELS, MAX_BROADCAST_NAME_BYTES, MAX_CHECKPOINT_BYTES, MAX_CONSUMED_CHANNELS,
    MAX_NAMED_BROADCASTS, MAX_PENDING_BROADCASTS, MAX_PENDING_BYTES, MAX_PROPERTIES, MAX_RESOURCE_KEYS, MAX_TOMBSTONES,
    scaled,
};
use crate::state::tables::{BROADCAST_MESSAGES, BROADCAST_STATES, BROADCAST_TOTALS, BROADCASTS, SUBJECT_BROADCASTS};
use crate::state::{id, pchannel};

type Answer = Result<BroadcastReply, Refusal>;

/// The first apply version with three more rules. Callers' vchannels must be on pchannels of this cluster, and fewer of
/// them may acknowledge one by one. A task that has just ended is not deleted.
const CHECKED_SINCE: u32 = 7;
/// The first apply version with notices.
const NOTICES_SINCE: u32 = 11;
/// The first apply version in which an acknowledgement begins a task.
const ACK_BEGINS_SINCE: u32 = 12;

pub(super) fn submit(ctx: &mut CommandContext<'_, '_>, command: &Submit) -> Answer {
    check(command)?;
    replicate::check_primary(ctx)?;
    if ctx.apply_version >= CHECKED_SINCE {
        check_channels(ctx.txn, command)?;
    }
    let id = insert(ctx, command, &Origin::Caller)?;
    Ok(BroadcastReply::Submitted { id })
}

/// Takes over a task that Milvus' coordinator has begun. `acks` are the acknowledgements that it had received.
pub(in crate::state) fn adopt(
    ctx: &mut CommandContext<'_, '_>,
    command: &Submit,
    subject_id: i64,
    acks: &Acked,
) -> Result<(), Refusal> {
    check(command)?;
    check_channels(ctx.txn, command)?;
    let id = acks.id;
    if id <= 0 || BROADCASTS.get(ctx.txn, &id)?.is_some() {
        return Err(Rejection::invalid(format!("the id of broadcast {id} is invalid or taken")).into());
    }
    insert(ctx, command, &Origin::Adopted { id, subject_id })?;
    acked(ctx, acks).map(drop)
}

/// Checks everything that does not depend on rows.
fn check(command: &Submit) -> Result<(), Rejection> {
    let Submit { payload, properties, vchannels, keys, .. } = command;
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
    let bytes = size(payload, properties);
    if bytes > MAX_BROADCAST_BYTES || properties.len() > MAX_PROPERTIES {
        let detail = format!("a message of {bytes} bytes, at most {MAX_BROADCAST_BYTES}");
        return Err(Rejection::ParameterTooLarge { detail });
    }
    Ok(())
}

/// Rejects vchannels without a pchannel: no node would ever own them, and the message would stay pending forever.
fn check_channels(read: &dyn Read, command: &Submit) -> Result<(), Refusal> {
    let count = command.vchannels.len();
    if command.ack_sync_up && count > MAX_CONSUMED_CHANNELS {
        let detail = format!("{count} vchannels that acknowledge by themselves, at most {MAX_CONSUMED_CHANNELS}");
        return Err(Rejection::invalid(detail).into());
    }
    let pchannels = pchannel::count(read)?;
    let names = ChannelNames::read(read)?;
    let is_there = |vchannel: &&String| names.number(pchannel_of(vchannel)).is_some_and(|number| number < pchannels);
    match command.vchannels.iter().find(|vchannel| !is_there(vchannel)) {
        Some(vchannel) => {
            let (vchannel, pchannel) = (vchannel.escape_debug(), pchannel_of(vchannel).escape_debug());
            Err(Rejection::invalid(format!("vchannel {vchannel}: there is no pchannel {pchannel}")).into())
        }
        None => Ok(()),
    }
}

fn size(payload: &[u8], properties: &[(String, String)]) -> usize {
    payload.len() + properties.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>()
}

/// The source of a broadcast.
#[derive(Clone, Copy, Debug)]
pub(super) enum Origin {
    Caller,
    /// A change of this cluster's catalogue or access.
    Own {
        /// The subject of the message, as in `store.BroadcastTask`.
        subject_id: i64,
        /// Whether the message announces a removal. Removals are accepted beyond the limits, because the number of
        /// existing objects bounds them.
        takes_away: bool,
        /// Whether the message announces a new object.
        creates: bool,
        /// As in `store.BroadcastTask`.
        is_belated: bool,
    },
    /// A change of Milvus' catalogue before an import. Some logs may have the message already, under this id.
    Adopted {
        id: i64,
        subject_id: i64,
    },
}

/// Writes a new task.
pub(super) fn insert(ctx: &mut CommandContext<'_, '_>, command: &Submit, origin: &Origin) -> Result<i64, Refusal> {
    let (own, subject_id, takes_away, creates) = match *origin {
        Origin::Caller => (false, 0, false, false),
        Origin::Own { subject_id, takes_away, creates, .. } => (true, subject_id, takes_away, creates),
        Origin::Adopted { subject_id, .. } => (true, subject_id, true, false),
    };
    let bytes = size(&command.payload, &command.properties) as u64;
    count_pending(ctx, bytes, takes_away)?;
    let id = match *origin {
        Origin::Adopted { id, .. } => id,
        Origin::Caller | Origin::Own { .. } => id::take(ctx, 1)?,
    };
    let channel = |vchannel: &String| store::BroadcastChannel { vchannel: vchannel.clone(), ..Default::default() };
    let row = store::BroadcastTask {
        id,
        message_type: command.message_type,
        state: BroadcastState::Pending.into(),
        begun: matches!(origin, Origin::Adopted { .. }),
        channels: command.vchannels.iter().map(channel).collect(),
        keys: lock::normal(&command.keys),
        ack_sync_up: command.ack_sync_up,
        subject_id,
        bytes,
        created_ms: ctx.now_ms,
        tombstone_ms: 0,
        own,
        creates,
        is_notice: ctx.apply_version >= NOTICES_SINCE && is_notice(command, origin),
        is_belated: matches!(origin, Origin::Own { is_belated: true, .. }),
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
    lock::take(ctx.txn, &row);
    ctx.events.push(Event::BroadcastChanged { id });
    Ok(id)
}

/// Counts a new task, unless the queue is full.
fn count_pending(ctx: &mut CommandContext<'_, '_>, bytes: u64, takes_away: bool) -> Result<(), Refusal> {
    let mut totals = BROADCAST_TOTALS.get_or_default(ctx.txn, &())?;
    totals.pending = totals.pending.saturating_add(1);
    totals.pending_bytes = totals.pending_bytes.saturating_add(bytes);
    let too_many = totals.pending > MAX_PENDING_BROADCASTS || totals.pending_bytes > MAX_PENDING_BYTES;
    if too_many && !takes_away {
        let detail = format!(
            "{} messages of {} bytes wait for streaming nodes, at most {MAX_PENDING_BROADCASTS} of {MAX_PENDING_BYTES}",
            totals.pending, totals.pending_bytes
        );
        return Err(Rejection::QuotaExceeded { detail }.into());
    }
    BROADCAST_TOTALS.put(ctx.txn, &(), &totals);
    Ok(())
}

/// A message without a subject concerns the whole cluster, and nodes act on it in any channel.
fn is_notice(command: &Submit, origin: &Origin) -> bool {
    let has_subject = matches!(origin, Origin::Own { subject_id, .. } if *subject_id != 0);
    has_subject && matches!(command.vchannels.as_slice(), [only] if is_control_channel(only))
}

pub(super) fn begin(ctx: &mut CommandContext<'_, '_>, ids: &[i64]) -> Answer {
    check_count(ids)?;
    let mut begun = Vec::with_capacity(ids.len());
    for &id in ids {
        let Some(mut row) = pending(ctx.txn, id)? else { continue };
        if !row.begun {
            if lock::ahead_of(ctx.txn, &row)?.is_some() {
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

pub(super) fn acked(ctx: &mut CommandContext<'_, '_>, command: &Acked) -> Answer {
    let id = command.id;
    let Some(mut row) = BROADCASTS.get(ctx.txn, &id)? else { return Ok(BroadcastReply::Acked { left: None }) };
    if !row.begun && (ctx.apply_version < ACK_BEGINS_SINCE || mutation::active("refuse-early-ack")) {
        return Err(Rejection::invalid(format!("broadcast {id} has not begun")).into());
    }
    // A WAL that is newer than this state has the message already. Its node repeats a refused call for ever.
    let begins = !std::mem::replace(&mut row.begun, true);
    let places: BTreeMap<String, usize> =
        row.channels.iter().enumerate().map(|(at, channel)| (channel.vchannel.clone(), at)).collect();
    let mut came = Vec::new();
    for (vchannel, checkpoint) in &command.checkpoints {
        if checkpoint.len() > MAX_CHECKPOINT_BYTES {
            let detail = format!("a checkpoint of {} bytes, at most {MAX_CHECKPOINT_BYTES}", checkpoint.len());
            return Err(Rejection::ParameterTooLarge { detail }.into());
        }
        let Some(channel) = places.get(vchannel).and_then(|at| row.channels.get_mut(*at)) else {
            let detail = format!("broadcast {id} is not for vchannel {vchannel}");
            return Err(Rejection::invalid(detail).into());
        };
        if !channel.acked {
            channel.acked = true;
            channel.checkpoint.clone_from(checkpoint);
            came.push((vchannel.clone(), checkpoint.clone()));
        }
    }
    arrived::record(ctx, &row, &came)?;
    arrived::record_again(ctx, &row, &command.checkpoints)?;
    let left = row.left();
    if row.is_pending() && left == 0 && command.finish {
        end(ctx, row)?;
    } else if begins || !came.is_empty() {
        BROADCASTS.put(ctx.txn, &id, &row);
        ctx.events.push(Event::BroadcastChanged { id });
    }
    Ok(BroadcastReply::Acked { left: Some(u32::try_from(left).unwrap_or(u32::MAX)) })
}

pub(super) fn finish(ctx: &mut CommandContext<'_, '_>, id: i64) -> Answer {
    match pending(ctx.txn, id)? {
        Some(row) if row.left() == 0 => {
            end(ctx, row)?;
            Ok(BroadcastReply::Finished { changed: true })
        }
        _ => Ok(BroadcastReply::Finished { changed: false }),
    }
}

pub(super) fn abandon(ctx: &mut CommandContext<'_, '_>, id: i64) -> Answer {
    match pending(ctx.txn, id)? {
        Some(row) if !row.begun && !row.own => {
            remove(ctx, &row)?;
            Ok(BroadcastReply::Abandoned { changed: true })
        }
        _ => Ok(BroadcastReply::Abandoned { changed: false }),
    }
}

pub(super) fn sweep(ctx: &mut CommandContext<'_, '_>, ids: &[i64]) -> Answer {
    check_count(ids)?;
    let mut count = 0;
    for &id in ids {
        if BROADCASTS.get(ctx.txn, &id)?.is_some_and(|row| row.state() == BroadcastState::Tombstone) {
            delete_tombstone(ctx, id)?;
            count += 1;
        }
    }
    Ok(BroadcastReply::Swept { count })
}

pub(super) fn check_count(ids: &[i64]) -> Result<(), Rejection> {
    match ids.len() {
        0..=MAX_NAMED_BROADCASTS => Ok(()),
        count => Err(Rejection::invalid(format!("{count} broadcasts named, at most {MAX_NAMED_BROADCASTS}"))),
    }
}

fn pending(txn: &Txn<'_>, id: i64) -> io::Result<Option<store::BroadcastTask>> {
    Ok(BROADCASTS.get(txn, &id)?.filter(store::BroadcastTask::is_pending))
}

/// Turns a task into a tombstone. Releases its resources and deletes its message.
fn end(ctx: &mut CommandContext<'_, '_>, mut row: store::BroadcastTask) -> Result<(), Refusal> {
    let id = row.id;
    leave_pending(ctx, &row)?;
    row.state = BroadcastState::Tombstone.into();
    row.tombstone_ms = ctx.now_ms;
    BROADCASTS.put(ctx.txn, &id, &row);
    BROADCAST_STATES.put(ctx.txn, &(state_key(BroadcastState::Tombstone), id), &store::Present {});
    let mut totals = BROADCAST_TOTALS.get_or_default(ctx.txn, &())?;
    totals.tombstones = totals.tombstones.saturating_add(1);
    BROADCAST_TOTALS.put(ctx.txn, &(), &totals);
    ctx.events.push(Event::BroadcastChanged { id });
    if totals.tombstones > scaled(MAX_TOMBSTONES) {
        let first = BROADCAST_STATES.page(ctx.txn, &state_key(BroadcastState::Tombstone), None, 2)?;
        // The caller may not have seen the result yet, however long the task waited for its turn.
        let may_go = |of: i64| of != id || ctx.apply_version < CHECKED_SINCE;
        if let Some(((_, oldest), _)) = first.into_iter().find(|((_, of), _)| may_go(*of)) {
            delete_tombstone(ctx, oldest)?;
        }
    }
    Ok(())
}

/// Removes a pending task without a trace.
pub(super) fn remove(ctx: &mut CommandContext<'_, '_>, row: &store::BroadcastTask) -> Result<(), Refusal> {
    leave_pending(ctx, row)?;
    BROADCASTS.delete(ctx.txn, &row.id);
    ctx.events.push(Event::BroadcastChanged { id: row.id });
    Ok(())
}

fn leave_pending(ctx: &mut CommandContext<'_, '_>, row: &store::BroadcastTask) -> Result<(), Refusal> {
    let id = row.id;
    lock::release(ctx.txn, row);
    BROADCAST_MESSAGES.delete(ctx.txn, &id);
    BROADCAST_STATES.delete(ctx.txn, &(state_key(BroadcastState::Pending), id));
    if row.subject_id != 0 {
        SUBJECT_BROADCASTS.delete(ctx.txn, &(row.subject_id, id));
    }
    let mut totals = BROADCAST_TOTALS.get_or_default(ctx.txn, &())?;
    let wrong = || BROADCAST_TOTALS.corrupt(&BROADCAST_TOTALS.key(&()), "wrong count of pending tasks");
    totals.pending = totals.pending.checked_sub(1).ok_or_else(wrong)?;
    totals.pending_bytes = totals.pending_bytes.checked_sub(row.bytes).ok_or_else(wrong)?;
    BROADCAST_TOTALS.put(ctx.txn, &(), &totals);
    Ok(())
}

/// Deletes a tombstone.
fn delete_tombstone(ctx: &mut CommandContext<'_, '_>, id: i64) -> Result<(), Refusal> {
    BROADCASTS.delete(ctx.txn, &id);
    BROADCAST_STATES.delete(ctx.txn, &(state_key(BroadcastState::Tombstone), id));
    let mut totals = BROADCAST_TOTALS.get_or_default(ctx.txn, &())?;
    let wrong = || BROADCAST_TOTALS.corrupt(&BROADCAST_TOTALS.key(&()), "wrong count of tombstones");
    totals.tombstones = totals.tombstones.checked_sub(1).ok_or_else(wrong)?;
    BROADCAST_TOTALS.put(ctx.txn, &(), &totals);
    ctx.events.push(Event::BroadcastChanged { id });
    Ok(())
}

/// Returns the state as encoded in the keys of the index by state.
pub(super) fn state_key(state: BroadcastState) -> u8 {
    // Milvus' numbers end at 5.
    u8::try_from(i32::from(state)).unwrap_or(u8::MAX)
}
