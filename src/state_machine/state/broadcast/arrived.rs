//! Updates the catalogue when its own messages have reached the logs. It records where a collection begins in each log,
//! since when a changed schema applies, which rows precede a truncation, and the time of a bulk import.

use std::io;

use prost::Message as _;

use super::{message, start};
use crate::pb::messages::{CommitImportMessageHeader, CreatePartitionMessageHeader, MessageType};
use crate::pb::store::{self, CollectionState};
use crate::pb::streaming::AckedCheckpoint;
use crate::state::collection::revision;
use crate::state::context::{CommandContext, Refusal};
use crate::state::event::Event;
use crate::state::tables::COLLECTIONS;
use crate::state::{View, import, segment};

/// Older apply versions ignored the positions that the logs returned.
const SINCE: u32 = 9;
/// The first apply version with the event that a partition is in the logs.
pub const PARTITION_ANNOUNCED_SINCE: u32 = 11;
/// The first apply version in which every copy of an alteration raises the collection's timestamp.
const COPIES_COUNT_SINCE: u32 = 11;

/// `came` contains the vchannels that have just acknowledged, with their encoded `streaming.AckedCheckpoint`.
pub(super) fn record(
    ctx: &mut CommandContext<'_, '_>,
    task: &store::BroadcastTask,
    came: &[(String, Vec<u8>)],
) -> Result<(), Refusal> {
    if ctx.apply_version < SINCE || !task.own || came.is_empty() {
        return Ok(());
    }
    let kind = task.kind();
    if kind == MessageType::TruncateCollection {
        for (vchannel, checkpoint) in decoded(came) {
            segment::truncated(ctx, vchannel, checkpoint.time_tick)?;
        }
    }
    if kind == MessageType::Import && task.left() == 0 {
        let checkpoint =
            |channel: &store::BroadcastChannel| AckedCheckpoint::decode(channel.checkpoint.as_slice()).ok();
        let data_ts = task.channels.iter().filter_map(checkpoint).map(|checkpoint| checkpoint.time_tick).max();
        return import::announced(ctx, task.id, data_ts.unwrap_or(0));
    }
    if kind == MessageType::CommitImport && task.left() == 0 {
        return committed(ctx, task);
    }
    if kind == MessageType::CreatePartition && task.left() == 0 && ctx.apply_version >= PARTITION_ANNOUNCED_SINCE {
        let CreatePartitionMessageHeader { collection_id, partition_id } = message::header(ctx.txn, task.id)?;
        ctx.events.push(Event::PartitionAnnounced { collection_id, partition_id });
    }
    if !matches!(kind, MessageType::CreateCollection | MessageType::AlterCollection) {
        return Ok(());
    }
    record_in_collection(ctx, task, came)
}

/// Records further copies of a message. A delegator takes the time of each copy of a schema change, and refuses to load
/// segments for an earlier one.
pub(super) fn record_again(
    ctx: &mut CommandContext<'_, '_>,
    task: &store::BroadcastTask,
    copies: &[(String, Vec<u8>)],
) -> Result<(), Refusal> {
    if ctx.apply_version < COPIES_COUNT_SINCE || !task.own || task.kind() != MessageType::AlterCollection {
        return Ok(());
    }
    record_in_collection(ctx, task, copies)
}

/// Whether these copies of a schema change would raise the timestamp of its collection.
pub fn is_later_copy(view: &View<'_>, task: &store::BroadcastTask, copies: &[(String, Vec<u8>)]) -> io::Result<bool> {
    if !task.own || task.kind() != MessageType::AlterCollection || view.apply_version()? < COPIES_COUNT_SINCE {
        return Ok(false);
    }
    let latest = decoded(copies).map(|(_, checkpoint)| checkpoint.time_tick).max().unwrap_or(0);
    Ok(view.collection_by_id(task.subject_id)?.is_some_and(|row| row.updated_ts < latest))
}

fn record_in_collection(
    ctx: &mut CommandContext<'_, '_>,
    task: &store::BroadcastTask,
    came: &[(String, Vec<u8>)],
) -> Result<(), Refusal> {
    let created = i32::from(CollectionState::Created);
    let Some(mut row) = COLLECTIONS.get(ctx.txn, &task.subject_id)?.filter(|row| row.state == created) else {
        return Ok(());
    };
    let mut changed = false;
    for (vchannel, checkpoint) in decoded(came) {
        changed |= match task.kind() {
            MessageType::CreateCollection => start::record(ctx, task, &mut row, vchannel, &checkpoint)?,
            _ => holds_since(&mut row, checkpoint.time_tick),
        };
    }
    if changed {
        revision::save(ctx, &mut row);
        let (database_id, collection_id, name) = (row.database_id, row.id, row.name);
        ctx.events.push(Event::CollectionAltered { database_id, collection_id, name });
    }
    Ok(())
}

/// Completes the import whose commit all logs have.
fn committed(ctx: &mut CommandContext<'_, '_>, task: &store::BroadcastTask) -> Result<(), Refusal> {
    let header: CommitImportMessageHeader = message::header(ctx.txn, task.id)?;
    let all: Vec<_> = task.channels.iter().map(|own| (own.vchannel.clone(), own.checkpoint.clone())).collect();
    let times = decoded(&all).map(|(vchannel, checkpoint)| (vchannel, checkpoint.time_tick)).collect();
    import::committed(ctx, header.job_id, &times)
}

/// Decodes the checkpoints. Skips those that were too long to be kept or that a node left empty.
fn decoded(came: &[(String, Vec<u8>)]) -> impl Iterator<Item = (&str, AckedCheckpoint)> {
    came.iter().filter_map(|(vchannel, checkpoint)| {
        let checkpoint = AckedCheckpoint::decode(checkpoint.as_slice()).ok()?;
        (checkpoint.time_tick > 0).then_some((vchannel.as_str(), checkpoint))
    })
}

/// Records the time of the schema change. Searches wait until nodes have read the log up to it, and with it the schema.
fn holds_since(row: &mut store::Collection, time_tick: u64) -> bool {
    let is_later = time_tick > row.updated_ts;
    row.updated_ts = row.updated_ts.max(time_tick);
    is_later
}
