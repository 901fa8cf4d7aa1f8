//! Vchannel state in DataCoord: its checkpoint, whether it is live, and which node may report on it.

use std::io;

use roost_machine::kv::{Read, Txn};

use crate::error::Rejection;
use crate::pb::common::SegmentState;
use crate::pb::msg::MsgPosition;
use crate::pb::store;
use crate::state::catalog::collection::closing;
use crate::state::cluster::backup::cuts::CUTS;
use crate::state::data::task;
use crate::state::engine::limits::MAX_NAME_BYTES;
use crate::state::engine::tables::{CHECKPOINTS, COLLECTIONS, PARTITIONS, TRUNCATIONS};
use crate::state::streaming::broadcast::message::to_pchannel;
use crate::state::streaming::{pchannel, quarantine};
use crate::state::{ApplyError, CommandContext};

/// The checkpoint timestamp that marks a vchannel as dropped, so that it is never consumed again.
pub(super) const DROPPED_TS: u64 = u64::MAX;
/// Every state except Dropped.
pub(super) const LIVE_STATES: [SegmentState; 5] = [
    SegmentState::Growing,
    SegmentState::Sealed,
    SegmentState::Flushed,
    SegmentState::Flushing,
    SegmentState::Importing,
];

/// Whether the checkpoint is still the collection's start position, because no node has saved one yet.
pub(super) fn is_initial(read: &dyn Read, collection_id: i64, checkpoint: &MsgPosition) -> io::Result<bool> {
    let row = COLLECTIONS.get(read, &collection_id)?;
    Ok(row.is_some_and(|row| row.start_positions.contains(checkpoint)))
}

pub(super) fn put_checkpoint(txn: &mut Txn<'_>, vchannel: &String, position: MsgPosition) {
    CHECKPOINTS.put(txn, vchannel, &store::Checkpoint { position: Some(position) });
}

/// Sets the checkpoint of a new vchannel to its collection's start position, unless a checkpoint exists.
pub(crate) fn init_checkpoint(txn: &mut Txn<'_>, position: &MsgPosition) -> io::Result<()> {
    if CHECKPOINTS.get(txn, &position.channel_name)?.is_none() {
        put_checkpoint(txn, &position.channel_name, position.clone());
    }
    Ok(())
}

/// Whether this is the checkpoint of a dropped vchannel.
pub fn is_dropped(checkpoint: &MsgPosition) -> bool {
    checkpoint.timestamp == DROPPED_TS
}

/// Returns the timestamp up to which the files have all writes of the collection, if each vchannel has a checkpoint.
pub fn saved_until_ts(read: &dyn Read, collection: &store::Collection) -> io::Result<Option<u64>> {
    let mut checkpoints = Vec::with_capacity(collection.vchannels.len());
    for vchannel in &collection.vchannels {
        let position = CHECKPOINTS.get_or_default(read, vchannel)?.position;
        checkpoints.push(position.filter(|position| !is_dropped(position)).map(|position| position.timestamp));
    }
    Ok(checkpoints.into_iter().min().flatten())
}

/// Returns the collection of a vchannel `<pchannel>_<collection id>v<shard>`.
pub fn collection_of(vchannel: &str) -> Option<i64> {
    let (_, suffix) = vchannel.rsplit_once('_')?;
    suffix.split_once('v')?.0.parse().ok()
}

/// Whether the collection exists and the vchannel is not dropped, replaced by an undrop, or newer than a restored
/// backup.
pub(crate) fn is_channel_live(read: &dyn Read, collection_id: i64, vchannel: &str) -> io::Result<bool> {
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

/// Bounds the length of a vchannel name, because it becomes part of table keys.
pub(super) fn check_vchannel_name(vchannel: &str) -> Result<(), Rejection> {
    if vchannel.len() > MAX_NAME_BYTES {
        let detail = format!("a vchannel's name has at most {MAX_NAME_BYTES} bytes, got {}", vchannel.len());
        return Err(Rejection::invalid(detail));
    }
    Ok(())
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
    if ctx.rules.reports_need_confirmed_owner() && row.state() == store::PChannelState::Assigning {
        let detail = format!("node {node} has not opened the log of vchannel {vchannel} under term {} yet", row.term);
        return Err(Rejection::NotReady { detail }.into());
    }
    Ok(())
}

/// Deletes the rows of a vchannel whose collection is deleted. The records of its dropped segments stay.
pub(crate) fn delete_channel(txn: &mut Txn<'_>, vchannel: &str) -> io::Result<()> {
    let vchannel = vchannel.to_owned();
    CHECKPOINTS.delete(txn, &vchannel);
    TRUNCATIONS.delete(txn, &vchannel);
    CUTS.delete_if_exists(txn, &vchannel)?;
    task::on_channel_deleted(txn, &vchannel)
}
