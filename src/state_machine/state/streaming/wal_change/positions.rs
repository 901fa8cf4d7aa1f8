//! The positions that name a pchannel's WAL: the checkpoints of its vchannels, and its node's recovery checkpoint.

use std::collections::BTreeSet;
use std::io;

use prost::Message;
use roost_machine::kv::Read;

use super::read::recovery_checkpoint;
use crate::pb::common::{MessageId, WalName};
use crate::pb::messages::MessageType;
use crate::pb::store;
use crate::state::cluster::worker;
use crate::state::data::segment::{collection_of, is_channel_live, is_dropped};
use crate::state::engine::tables::CHECKPOINTS;
use crate::state::streaming::broadcast::message::to_pchannel;
use crate::state::streaming::broadcast::start_position::{earliest_id, msg_position};
use crate::state::streaming::pchannel::recovery_key;
use crate::state::streaming::replayed_drop::{self, DropScope};
use crate::state::{CommandContext, Event, View, keyspace};

/// Tells a node that the pchannel's vchannels are among its keys.
const RECOVERY_INITIALIZED: i64 = 1;

/// A streaming node's `WALCheckpoint`, without the state of a change that Milvus' coordinator has begun.
#[derive(Clone, PartialEq, Message)]
struct WalCheckpoint {
    #[prost(message, optional, tag = "1")]
    message_id: Option<MessageId>,
    #[prost(uint64, tag = "2")]
    time_tick: u64,
    #[prost(int64, tag = "3")]
    recovery_magic: i64,
    #[prost(bytes, optional, tag = "4")]
    replicate_config: Option<Vec<u8>>,
    #[prost(bytes, optional, tag = "5")]
    replicate_checkpoint: Option<Vec<u8>>,
}

/// Returns the recovery checkpoint at which a node opens this kind of WAL from its start, and ignores the messages up
/// to `since_ts`. A WAL that was used before has such messages. `old` is the checkpoint that it replaces, or empty.
pub fn checkpoint_at_start(old: &[u8], kind: WalName, since_ts: u64) -> Vec<u8> {
    let old = WalCheckpoint::decode(old).unwrap_or_default();
    let recovery_magic = old.recovery_magic.max(RECOVERY_INITIALIZED);
    WalCheckpoint { message_id: earliest_id(kind), time_tick: since_ts, recovery_magic, ..old }.encode_to_vec()
}

/// A node that was started before the change would open a channel without a checkpoint in the former kind.
pub(crate) fn wal_of_new_channel(meta: &store::Streaming) -> Option<store::ChannelWal> {
    meta.wal_change.as_ref().map(|change| store::ChannelWal { kind: change.target, ..Default::default() })
}

/// Makes the recovery checkpoint name the WAL to which the channel has switched. A former owner that was paused may
/// have overwritten it since.
pub(crate) fn repair_recovery_checkpoint(ctx: &mut CommandContext<'_, '_>, row: &store::PChannel) -> io::Result<()> {
    let Some(kind) = row.switched_kind() else { return Ok(()) };
    if recovery_checkpoint(ctx.txn, &row.name)?.message_id.is_some_and(|id| id.wal_name() == kind) {
        return Ok(());
    }
    let key = recovery_key(&worker::root(ctx.txn)?.unwrap_or_default(), &row.name);
    let old = keyspace::get(ctx.txn, &key)?.map(|row| row.value).unwrap_or_default();
    let value = checkpoint_at_start(&old, kind, row.wal.unwrap_or_default().since_ts);
    keyspace::write_all(ctx.txn, ctx.events, ctx.now_ms, vec![(key, Some(value))]).map_err(io::Error::other)
}

/// Moves all positions to the start of the WAL to which the channel has just switched.
pub(super) fn move_to_start(ctx: &mut CommandContext<'_, '_>, row: &store::PChannel) -> io::Result<()> {
    let Some(start) = row.switched_kind().and_then(earliest_id) else { return Ok(()) };
    let since_ts = row.wal.unwrap_or_default().since_ts;
    let mut collections = BTreeSet::new();
    for (vchannel, _) in checkpoints(ctx.txn, &row.name)? {
        let position = msg_position(&vchannel, &start, since_ts);
        CHECKPOINTS.put(ctx.txn, &vchannel, &store::Checkpoint { position });
        collections.extend(collection_of(&vchannel));
    }
    // Unlike a new checkpoint, this must replace the targets of loaded collections at once.
    ctx.events.extend(collections.into_iter().map(|collection_id| Event::SegmentsChanged { collection_id }));
    repair_recovery_checkpoint(ctx, row)
}

/// Returns the vchannels that are not dropped, each with the timestamp of its checkpoint.
fn checkpoints(read: &dyn Read, pchannel: &str) -> io::Result<Vec<(String, u64)>> {
    let rows = CHECKPOINTS.page(read, &format!("{pchannel}_"), None, usize::MAX)?;
    let entry = |(vchannel, row): (String, store::Checkpoint)| {
        let position = row.position.filter(|position| !is_dropped(position) && to_pchannel(&vchannel) == pchannel)?;
        Some((vchannel, position.timestamp))
    };
    Ok(rows.into_iter().filter_map(entry).collect())
}

/// Returns the vchannels of which the pchannel's node has yet to save writes from before `ts`.
pub fn unflushed_vchannels(read: &dyn Read, pchannel: &str, ts: u64) -> io::Result<Vec<String>> {
    let mut vchannels = Vec::new();
    for (vchannel, _) in checkpoints(read, pchannel)? {
        if !is_flushed(read, &vchannel, ts)? {
            vchannels.push(vchannel);
        }
    }
    Ok(vchannels)
}

/// Whether the vchannel's writes before `ts` are saved, or its node has no flusher for it.
pub fn is_flushed(read: &dyn Read, vchannel: &str, ts: u64) -> io::Result<bool> {
    let view = View::new(read);
    let collection_id = collection_of(vchannel).unwrap_or_default();
    if view.segments().checkpoint(vchannel)?.is_none_or(|position| position.timestamp >= ts)
        || !is_channel_live(read, collection_id, vchannel)?
        || replayed_drop::drop_scope(read, vchannel)? == Some(DropScope::Collection)
    {
        return Ok(true);
    }
    // After a restore, an undrop gives a vchannel its checkpoint before the WAL has its creation.
    let creates_it = |task: &store::BroadcastTask| {
        task.kind() == MessageType::CreateCollection
            && task.channels.iter().any(|channel| channel.vchannel == vchannel && !channel.acked)
    };
    Ok(view.broadcasts().undelivered(collection_id)?.iter().any(creates_it))
}
