//! Vchannels: their owners, their checkpoints and their end.

use std::io;

use roost_raft::kv::{Read, Txn};
use serde::{Deserialize, Serialize};

use super::alloc::check_name;
use super::position::is_message_id;
use super::{DROPPED_AT_ONCE, Position, SegmentReply, rows, state_key, sweep};
use crate::error::Rejection;
use crate::pb::common::SegmentState;
use crate::pb::msg::MsgPosition;
use crate::pb::store;
use crate::state::broadcast::message::pchannel_of;
use crate::state::collection::undrop;
use crate::state::context::{CommandContext, Refusal};
use crate::state::event::Event;
use crate::state::limits::scaled;
use crate::state::table::Name;
use crate::state::tables::{CHANNEL_SEGMENTS, CHECKPOINTS, COLLECTIONS, PARTITIONS, SEGMENTS, TRUNCATIONS};
use crate::state::task;
use crate::state::{pchannel, quarantine};

/// The checkpoint's timestamp of a dropped vchannel, which is never read again.
const DROPPED_TS: u64 = u64::MAX;
/// The first apply version that defers the reports of a node which may hold a pchannel under an older term.
const RETURNING_OWNER_SINCE: u32 = 10;
/// Every state except Dropped.
pub(super) const LIVE: [SegmentState; 5] = [
    SegmentState::Growing,
    SegmentState::Sealed,
    SegmentState::Flushed,
    SegmentState::Flushing,
    SegmentState::Importing,
];

/// Sets the checkpoints of vchannels: everything written before them is in files, so the log may be truncated there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SaveCheckpoints {
    /// Server id of the streaming node that sends the checkpoints. It must own the vchannels' logs.
    pub node: i64,
    /// The positions, by vchannel.
    pub positions: Vec<(String, Position)>,
}

impl SaveCheckpoints {
    /// Saves all checkpoints or none. A node truncates the log after success, even if another node owns it by then.
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<SegmentReply, Refusal> {
        for (vchannel, position) in &self.positions {
            if vchannel.is_empty() || !is_message_id(&position.message_id, position.wal) {
                continue;
            }
            check_name(vchannel)?;
            check_owner(ctx, vchannel, self.node)?;
            self.save(ctx, vchannel, position)?;
        }
        Ok(SegmentReply::Done)
    }

    fn save(&self, ctx: &mut CommandContext<'_, '_>, vchannel: &String, position: &Position) -> Result<(), Refusal> {
        let old = CHECKPOINTS.get(ctx.txn, vchannel)?.and_then(|row| row.position);
        let collection_id = collection_of(vchannel).unwrap_or_default();
        let moves = match &old {
            Some(old) if is_dropped(old) => false,
            Some(old) if position.timestamp > old.timestamp => true,
            // The creation of a collection may be in the log twice, and the later message may have been recorded first.
            Some(old) if is_beginning(ctx.txn, collection_id, old)? => position.message_id != old.msg_id,
            Some(old) => position.timestamp == old.timestamp && position.message_id != old.msg_id,
            None => is_there(ctx.txn, collection_id, vchannel)?,
        };
        if !moves {
            return Ok(());
        }
        put(ctx.txn, vchannel, position.on(vchannel));
        ctx.events.push(Event::CheckpointsChanged { collection_id });
        sweep::reached(ctx, vchannel, position.timestamp)?;
        Ok(())
    }
}

/// Whether the checkpoint is still the initial one, because no node has saved the vchannel yet.
pub(super) fn is_beginning(read: &dyn Read, collection_id: i64, checkpoint: &MsgPosition) -> io::Result<bool> {
    let row = COLLECTIONS.get(read, &collection_id)?;
    Ok(row.is_some_and(|row| row.start_positions.contains(checkpoint)))
}

fn put(txn: &mut Txn<'_>, vchannel: &String, position: MsgPosition) {
    CHECKPOINTS.put(txn, vchannel, &store::Checkpoint { position: Some(position) });
}

/// Sets the first checkpoint of a new vchannel: the position where its collection begins. An existing checkpoint stays.
pub(in crate::state) fn begin_channel(txn: &mut Txn<'_>, position: &MsgPosition) -> io::Result<()> {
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
    let (_, own) = vchannel.rsplit_once('_')?;
    own.split_once('v')?.0.parse().ok()
}

/// Whether the collection exists and its vchannel was not dropped.
pub(super) fn is_there(read: &dyn Read, collection_id: i64, vchannel: &str) -> io::Result<bool> {
    let created = i32::from(store::CollectionState::Created);
    let row = COLLECTIONS.get(read, &collection_id)?;
    let Some(row) = row.filter(|row| row.state == created && !row.has_retired(vchannel)) else { return Ok(false) };
    if !row.vchannels.iter().any(|own| own == vchannel) && quarantine::allows_for_replay(read)? {
        return Ok(false);
    }
    let checkpoint = CHECKPOINTS.get(read, &vchannel.to_owned())?.and_then(|row| row.position);
    Ok(!checkpoint.as_ref().is_some_and(is_dropped))
}

/// Whether the collection and the partition of a new segment exist; partition -1 means all. Logs may be read again
/// after a drop, and a segment created then would never be dropped.
pub(super) fn has_place(read: &dyn Read, row: &store::Segment) -> io::Result<bool> {
    let of_all = row.partition_id < 0;
    Ok(is_there(read, row.collection_id, &row.vchannel)?
        && (of_all || PARTITIONS.get(read, &(row.collection_id, row.partition_id))?.is_some()))
}

/// Checks that the node owns the vchannel's log. A previous owner stops its work after this rejection, so it is
/// returned only if the owner is certain.
///
/// Reports carry no term. Until the node confirms the assignment, a report may come from an instance of any earlier
/// term, which has forgotten the rows of rejected saves.
pub(super) fn check_owner(ctx: &CommandContext<'_, '_>, vchannel: &str, node: i64) -> Result<(), Refusal> {
    if vchannel.is_empty() {
        return Ok(());
    }
    let row = pchannel::find(ctx.txn, pchannel_of(vchannel))?.unwrap_or_default();
    let Some(owner) = &row.node else {
        let detail = format!("no streaming node was given the log of vchannel {vchannel} yet");
        return Err(Rejection::NotReady { detail }.into());
    };
    if owner.server_id != node {
        return Err(Rejection::ChannelNotFound { channel: vchannel.to_owned() }.into());
    }
    if ctx.apply_version >= RETURNING_OWNER_SINCE && row.state() == store::PChannelState::Assigning {
        let detail = format!("node {node} has not opened the log of vchannel {vchannel} under term {} yet", row.term);
        return Err(Rejection::NotReady { detail }.into());
    }
    Ok(())
}

/// Drops a vchannel. A repeated call drops segments again, because delayed calls may have added some since.
pub(super) fn drop_channel(ctx: &mut CommandContext<'_, '_>, vchannel: &str) -> Result<SegmentReply, Refusal> {
    check_name(vchannel)?;
    if is_there(ctx.txn, collection_of(vchannel).unwrap_or_default(), vchannel)? {
        let dropped =
            MsgPosition { channel_name: vchannel.to_owned(), timestamp: DROPPED_TS, ..MsgPosition::default() };
        put(ctx.txn, &vchannel.to_owned(), dropped);
    }
    match drop_some(ctx, vchannel, scaled(DROPPED_AT_ONCE))? {
        true => Ok(SegmentReply::More),
        false => Ok(SegmentReply::Done),
    }
}

/// Drops up to `most` live segments of a vchannel. Returns true if some may be left.
pub(in crate::state) fn drop_some(ctx: &mut CommandContext<'_, '_>, vchannel: &str, most: usize) -> io::Result<bool> {
    let name = Name::from(vchannel.to_owned());
    let mut left = most;
    for state in LIVE {
        let page = CHANNEL_SEGMENTS.page(ctx.txn, &(name.clone(), state_key(state)), None, left)?;
        for ((_, (_, id)), _) in &page {
            let row = SEGMENTS.get(ctx.txn, id)?.ok_or_else(|| SEGMENTS.missing(id))?;
            undrop::keep_segment(ctx.txn, &row)?;
            rows::drop_one(ctx, row)?;
        }
        left = left.saturating_sub(page.len());
        if left == 0 {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Deletes the rows of a vchannel whose collection is deleted. The records of its dropped segments stay.
pub(in crate::state) fn delete_channel(txn: &mut Txn<'_>, vchannel: &str) -> io::Result<()> {
    let vchannel = vchannel.to_owned();
    CHECKPOINTS.delete(txn, &vchannel);
    TRUNCATIONS.delete(txn, &vchannel);
    task::channel_deleted(txn, &vchannel)
}
