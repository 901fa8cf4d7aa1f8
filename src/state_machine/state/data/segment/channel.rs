//! Vchannel state in DataCoord: ownership checks, checkpoints, and dropping a vchannel.

use std::io;

use roost_machine::kv::{Read, Txn};
use serde::{Deserialize, Serialize};

use super::alloc::check_vchannel_name;
use super::position::is_message_id;
use super::{DROP_BATCH_SIZE, SegmentReply, WalPosition, rows, state_key, sweep};
use crate::error::Rejection;
use crate::pb::common::SegmentState;
use crate::pb::msg::MsgPosition;
use crate::pb::store;
use crate::state::catalog::collection::{closing, undrop};
use crate::state::cluster::backup::cuts::CUTS;
use crate::state::data::task;
use crate::state::engine::context::{ApplyError, CommandContext};
use crate::state::engine::event::Event;
use crate::state::engine::limits::test_scaled;
use crate::state::engine::table::KeyName;
use crate::state::engine::tables::{CHANNEL_SEGMENTS, CHECKPOINTS, COLLECTIONS, PARTITIONS, SEGMENTS, TRUNCATIONS};
use crate::state::streaming::broadcast::message::to_pchannel;
use crate::state::streaming::{pchannel, quarantine};

/// The checkpoint timestamp that marks a vchannel as dropped, so that it is never consumed again.
const DROPPED_TS: u64 = u64::MAX;
/// The first apply version that rejects a node's reports as not ready until it has confirmed its pchannel assignment.
const CONFIRMED_OWNER_SINCE: u32 = 10;
/// Every state except Dropped.
pub(super) const LIVE_STATES: [SegmentState; 5] = [
    SegmentState::Growing,
    SegmentState::Sealed,
    SegmentState::Flushed,
    SegmentState::Flushing,
    SegmentState::Importing,
];

/// Sets vchannel checkpoints. Everything before a checkpoint is flushed, so the WAL may be truncated up to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SaveCheckpoints {
    /// Server id of the streaming node that sends the checkpoints. It must own the vchannels' WALs.
    pub node: i64,
    /// The positions, by vchannel.
    pub positions: Vec<(String, WalPosition)>,
}

impl SaveCheckpoints {
    /// Saves all checkpoints or none. On success the node truncates the WAL, even if another node owns it by then.
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<SegmentReply, ApplyError> {
        for (vchannel, position) in &self.positions {
            if vchannel.is_empty() || !is_message_id(&position.message_id, position.wal) {
                continue;
            }
            check_vchannel_name(vchannel)?;
            check_owner(ctx, vchannel, self.node)?;
            self.save(ctx, vchannel, position)?;
        }
        Ok(SegmentReply::Done)
    }

    fn save(
        &self,
        ctx: &mut CommandContext<'_, '_>,
        vchannel: &String,
        position: &WalPosition,
    ) -> Result<(), ApplyError> {
        let old = CHECKPOINTS.get(ctx.txn, vchannel)?.and_then(|row| row.position);
        let collection_id = collection_of(vchannel).unwrap_or_default();
        let should_update = match &old {
            Some(old) if is_dropped(old) => false,
            Some(old) if position.timestamp > old.timestamp => true,
            // CreateCollection may be in the WAL twice, and the later message may have been recorded first.
            Some(old) if is_initial(ctx.txn, collection_id, old)? => position.message_id != old.msg_id,
            Some(old) => position.timestamp == old.timestamp && position.message_id != old.msg_id,
            None => is_channel_live(ctx.txn, collection_id, vchannel)?,
        };
        if !should_update {
            return Ok(());
        }
        put(ctx.txn, vchannel, position.to_proto(vchannel));
        ctx.events.push(Event::CheckpointsChanged { collection_id });
        sweep::on_checkpoint(ctx, vchannel, position.timestamp)?;
        Ok(())
    }
}

/// Whether the checkpoint is still the collection's start position, because no node has saved one yet.
pub(super) fn is_initial(read: &dyn Read, collection_id: i64, checkpoint: &MsgPosition) -> io::Result<bool> {
    let row = COLLECTIONS.get(read, &collection_id)?;
    Ok(row.is_some_and(|row| row.start_positions.contains(checkpoint)))
}

fn put(txn: &mut Txn<'_>, vchannel: &String, position: MsgPosition) {
    CHECKPOINTS.put(txn, vchannel, &store::Checkpoint { position: Some(position) });
}

/// Sets the checkpoint of a new vchannel to its collection's start position, unless a checkpoint exists.
pub(crate) fn init_checkpoint(txn: &mut Txn<'_>, position: &MsgPosition) -> io::Result<()> {
    if CHECKPOINTS.get(txn, &position.channel_name)?.is_none() {
        put(txn, &position.channel_name, position.clone());
    }
    Ok(())
}

/// Whether this is the checkpoint of a dropped vchannel.
pub fn is_dropped(checkpoint: &MsgPosition) -> bool {
    checkpoint.timestamp == DROPPED_TS
}

/// Returns the collection of a vchannel `<pchannel>_<collection id>v<shard>`.
pub fn collection_of(vchannel: &str) -> Option<i64> {
    let (_, suffix) = vchannel.rsplit_once('_')?;
    suffix.split_once('v')?.0.parse().ok()
}

/// Whether the collection exists and the vchannel is not dropped, replaced by an undrop, or newer than a restored
/// backup.
pub(super) fn is_channel_live(read: &dyn Read, collection_id: i64, vchannel: &str) -> io::Result<bool> {
    let Some(row) = COLLECTIONS.get(read, &collection_id)? else { return Ok(false) };
    if !closing::is_open(read, &row)? || row.has_retired(vchannel) {
        return Ok(false);
    }
    if !row.vchannels.iter().any(|name| name == vchannel) && quarantine::expects_replay(read)? {
        return Ok(false);
    }
    let checkpoint = CHECKPOINTS.get(read, &vchannel.to_owned())?.and_then(|row| row.position);
    Ok(!checkpoint.as_ref().is_some_and(is_dropped))
}

/// Whether the collection and partition of a new segment exist; partition -1 means all partitions. A WAL may be
/// replayed after a drop, and a segment created by that replay would never be dropped.
pub(super) fn has_live_parents(read: &dyn Read, row: &store::Segment) -> io::Result<bool> {
    let all_partitions = row.partition_id < 0;
    Ok(is_channel_live(read, row.collection_id, &row.vchannel)?
        && (all_partitions || PARTITIONS.get(read, &(row.collection_id, row.partition_id))?.is_some()))
}

/// Checks that the node owns the vchannel's WAL. `ChannelNotFound` makes a previous owner stop, so it is returned only
/// if the owner is known for certain.
///
/// Reports carry no pchannel term, so they are rejected until the node confirms the assignment. They might come from
/// its WAL instance of an earlier term, which has discarded the data of rejected saves.
pub(super) fn check_owner(ctx: &CommandContext<'_, '_>, vchannel: &str, node: i64) -> Result<(), ApplyError> {
    if vchannel.is_empty() {
        return Ok(());
    }
    let row = pchannel::find(ctx.txn, to_pchannel(vchannel))?.unwrap_or_default();
    let Some(owner) = &row.node else {
        let detail = format!("no streaming node was given the log of vchannel {vchannel} yet");
        return Err(Rejection::NotReady { detail }.into());
    };
    if owner.server_id != node {
        return Err(Rejection::ChannelNotFound { channel: vchannel.to_owned() }.into());
    }
    if ctx.apply_version >= CONFIRMED_OWNER_SINCE && row.state() == store::PChannelState::Assigning {
        let detail = format!("node {node} has not opened the log of vchannel {vchannel} under term {} yet", row.term);
        return Err(Rejection::NotReady { detail }.into());
    }
    Ok(())
}

/// Drops a vchannel. A repeated call drops segments again, because delayed calls may have added some since.
pub(super) fn drop_channel(ctx: &mut CommandContext<'_, '_>, vchannel: &str) -> Result<SegmentReply, ApplyError> {
    check_vchannel_name(vchannel)?;
    let collection_id = collection_of(vchannel).unwrap_or_default();
    // The end of the closing drops all shards together.
    if closing::is_closing(ctx.txn, collection_id)? {
        return Ok(SegmentReply::Done);
    }
    if is_channel_live(ctx.txn, collection_id, vchannel)? {
        let dropped =
            MsgPosition { channel_name: vchannel.to_owned(), timestamp: DROPPED_TS, ..MsgPosition::default() };
        put(ctx.txn, &vchannel.to_owned(), dropped);
    }
    if drop_batch(ctx, vchannel, test_scaled(DROP_BATCH_SIZE))? {
        Ok(SegmentReply::More)
    } else {
        Ok(SegmentReply::Done)
    }
}

/// Drops up to `limit` live segments of a vchannel. Returns true if some may remain.
pub(crate) fn drop_batch(ctx: &mut CommandContext<'_, '_>, vchannel: &str, limit: usize) -> io::Result<bool> {
    let name = KeyName::from(vchannel.to_owned());
    let mut remaining = limit;
    for state in LIVE_STATES {
        let page = CHANNEL_SEGMENTS.page(ctx.txn, &(name.clone(), state_key(state)), None, remaining)?;
        for ((_, (_, id)), _) in &page {
            let row = SEGMENTS.get(ctx.txn, id)?.ok_or_else(|| SEGMENTS.missing(id))?;
            undrop::retain_segment(ctx, &row)?;
            rows::drop_segment(ctx, row)?;
        }
        remaining = remaining.saturating_sub(page.len());
        if remaining == 0 {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Deletes the rows of a vchannel whose collection is deleted. The records of its dropped segments stay.
pub(crate) fn delete_channel(txn: &mut Txn<'_>, vchannel: &str) -> io::Result<()> {
    let vchannel = vchannel.to_owned();
    CHECKPOINTS.delete(txn, &vchannel);
    TRUNCATIONS.delete(txn, &vchannel);
    CUTS.delete_if_exists(txn, &vchannel)?;
    task::on_channel_deleted(txn, &vchannel)
}
