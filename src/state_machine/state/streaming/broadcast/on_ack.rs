//! Updates the catalog when the WALs acknowledge a broadcast that a catalog change caused (`task.own`). Records a
//! collection's start position in each WAL, and the time ticks of schema changes, truncations and bulk imports.

use std::io;

use prost::Message as _;

use super::{message, start_position};
use crate::pb::messages::{CommitImportMessageHeader, CreatePartitionMessageHeader, MessageType};
use crate::pb::store::{self, CollectionState};
use crate::pb::streaming::AckedCheckpoint;
use crate::state::catalog::collection::revision;
use crate::state::data::{import, segment};
use crate::state::engine::tables::COLLECTIONS;
use crate::state::{ApplyError, CommandContext, Event, View, closing};

/// A vchannel and its encoded `AckedCheckpoint`.
type ChannelAck = (String, Vec<u8>);

/// Handles the first ack from each of these vchannels.
pub(super) fn record(
    ctx: &mut CommandContext<'_, '_>,
    task: &store::BroadcastTask,
    acks: &[ChannelAck],
) -> Result<(), ApplyError> {
    if !ctx.rules.records_wal_positions() || !task.own || acks.is_empty() {
        return Ok(());
    }
    let kind = task.kind();
    if kind == MessageType::DropCollection {
        return closing::on_acked(ctx, task, acks.iter().map(|(vchannel, _)| vchannel.as_str()));
    }
    if kind == MessageType::TruncateCollection {
        for (vchannel, checkpoint) in decode_acks(acks) {
            segment::on_truncated(ctx, vchannel, checkpoint.time_tick)?;
        }
    }
    if kind == MessageType::Import && task.unacked() == 0 {
        let checkpoint =
            |channel: &store::BroadcastChannel| AckedCheckpoint::decode(channel.checkpoint.as_slice()).ok();
        let data_ts = task.channels.iter().filter_map(checkpoint).map(|checkpoint| checkpoint.time_tick).max();
        return import::on_submit_acked(ctx, task.id, data_ts.unwrap_or(0));
    }
    if kind == MessageType::CommitImport && task.unacked() == 0 {
        return complete_import(ctx, task);
    }
    if kind == MessageType::CreatePartition && task.unacked() == 0 && ctx.rules.reports_announced_partitions() {
        let CreatePartitionMessageHeader { collection_id, partition_id } = message::read_header(ctx.txn, task.id)?;
        ctx.events.push(Event::PartitionAnnounced { collection_id, partition_id });
    }
    if !matches!(kind, MessageType::CreateCollection | MessageType::AlterCollection) {
        return Ok(());
    }
    update_collection(ctx, task, acks)
}

/// Records acks for duplicates of a message. A delegator adopts the time tick of every duplicate schema change, and
/// refuses to load segments with an older schema timestamp.
pub(super) fn record_duplicates(
    ctx: &mut CommandContext<'_, '_>,
    task: &store::BroadcastTask,
    acks: &[ChannelAck],
) -> Result<(), ApplyError> {
    if !ctx.rules.duplicate_acks_advance_timestamp() || !task.own || task.kind() != MessageType::AlterCollection {
        return Ok(());
    }
    update_collection(ctx, task, acks)
}

/// Whether these duplicate acks of a schema change would advance the collection's timestamp.
pub fn is_newer_duplicate(view: &View<'_>, task: &store::BroadcastTask, acks: &[ChannelAck]) -> io::Result<bool> {
    if !task.own || task.kind() != MessageType::AlterCollection {
        return Ok(false);
    }
    let latest = decode_acks(acks).map(|(_, checkpoint)| checkpoint.time_tick).max().unwrap_or(0);
    Ok(view.collection_by_id(task.subject_id)?.is_some_and(|row| row.updated_ts < latest))
}

fn update_collection(
    ctx: &mut CommandContext<'_, '_>,
    task: &store::BroadcastTask,
    acks: &[ChannelAck],
) -> Result<(), ApplyError> {
    let Some(mut row) = COLLECTIONS.get(ctx.txn, &task.subject_id)? else { return Ok(()) };
    if !closing::is_open(ctx.txn, &row)? {
        return Ok(());
    }
    let mut changed = false;
    for (vchannel, checkpoint) in decode_acks(acks) {
        changed |= match task.kind() {
            MessageType::CreateCollection => start_position::record(ctx, task, &mut row, vchannel, &checkpoint)?,
            _ => advance_updated_ts(&mut row, checkpoint.time_tick),
        };
    }
    if changed && row.state() == CollectionState::Dropping {
        COLLECTIONS.put(ctx.txn, &row.id, &row);
    } else if changed {
        revision::save(ctx, &mut row);
        let database_id = row.database_id;
        let collection_id = row.id;
        let name = row.name;
        ctx.events.push(Event::CollectionAltered { database_id, collection_id, name });
    }
    Ok(())
}

/// Completes an import job once every WAL has its commit message.
fn complete_import(ctx: &mut CommandContext<'_, '_>, task: &store::BroadcastTask) -> Result<(), ApplyError> {
    let header: CommitImportMessageHeader = message::read_header(ctx.txn, task.id)?;
    let acks: Vec<_> = task.channels.iter().map(|ch| (ch.vchannel.clone(), ch.checkpoint.clone())).collect();
    let time_ticks = decode_acks(&acks).map(|(vchannel, checkpoint)| (vchannel, checkpoint.time_tick)).collect();
    import::on_commit_acked(ctx, header.job_id, &time_ticks)
}

/// Decodes the checkpoints. Skips any that were too large to store or that the node left empty.
fn decode_acks(acks: &[ChannelAck]) -> impl Iterator<Item = (&str, AckedCheckpoint)> {
    acks.iter().filter_map(|(vchannel, checkpoint)| {
        let checkpoint = AckedCheckpoint::decode(checkpoint.as_slice()).ok()?;
        (checkpoint.time_tick > 0).then_some((vchannel.as_str(), checkpoint))
    })
}

/// Records a schema change's time tick. Searches wait until nodes have read the WAL that far, and so have the schema.
fn advance_updated_ts(row: &mut store::Collection, time_tick: u64) -> bool {
    let is_later = time_tick > row.updated_ts;
    row.updated_ts = row.updated_ts.max(time_tick);
    is_later
}
