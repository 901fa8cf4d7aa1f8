//! Updates the catalogue when its own messages have reached the logs. It records where a collection begins in each log,
//! since when a changed schema applies, which rows precede a truncation, and the time of a bulk import.

use std::io;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use prost::Message as _;

use super::message;
use crate::pb::common::{MessageId, WalName};
use crate::pb::messages::{CommitImportMessageHeader, MessageType};
use crate::pb::msg::MsgPosition;
use crate::pb::store::{self, CollectionState};
use crate::pb::streaming::AckedCheckpoint;
use crate::state::collection::revision;
use crate::state::context::{CommandContext, Refusal};
use crate::state::event::Event;
use crate::state::tables::{BROADCAST_MESSAGES, COLLECTIONS};
use crate::state::{import, segment};

/// Older apply versions ignored the positions that the logs returned.
const SINCE: u32 = 9;
/// The base in which Milvus writes numeric message ids.
const BASE: u32 = 36;

/// `came` contains the vchannels that have just acknowledged, with their encoded `streaming.AckedCheckpoint`.
pub(super) fn record(
    ctx: &mut CommandContext<'_, '_>,
    task: &store::BroadcastTask,
    came: &[(String, Vec<u8>)],
) -> Result<(), Refusal> {
    if ctx.apply_version < SINCE || !task.own || came.is_empty() {
        return Ok(());
    }
    let kind = MessageType::try_from(task.message_type).unwrap_or_default();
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
    if !matches!(kind, MessageType::CreateCollection | MessageType::AlterCollection) {
        return Ok(());
    }
    let created = i32::from(CollectionState::Created);
    let Some(mut row) = COLLECTIONS.get(ctx.txn, &task.subject_id)?.filter(|row| row.state == created) else {
        return Ok(());
    };
    let mut changed = false;
    for (vchannel, checkpoint) in decoded(came) {
        changed |= match kind {
            MessageType::CreateCollection => begins(ctx, &mut row, vchannel, &checkpoint)?,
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
    let properties = BROADCAST_MESSAGES.get_or_default(ctx.txn, &task.id)?.properties;
    let header = properties.iter().find(|property| property.key == message::HEADER);
    let header: Option<CommitImportMessageHeader> = header.and_then(|property| message::decoded(&property.value));
    let all: Vec<_> = task.channels.iter().map(|own| (own.vchannel.clone(), own.checkpoint.clone())).collect();
    let times = decoded(&all).map(|(vchannel, checkpoint)| (vchannel, checkpoint.time_tick)).collect();
    import::committed(ctx, header.unwrap_or_default().job_id, &times)
}

/// Decodes the checkpoints. Skips those that were too long to be kept or that a node left empty.
fn decoded(came: &[(String, Vec<u8>)]) -> impl Iterator<Item = (&str, AckedCheckpoint)> {
    came.iter().filter_map(|(vchannel, checkpoint)| {
        let checkpoint = AckedCheckpoint::decode(checkpoint.as_slice()).ok()?;
        (checkpoint.time_tick > 0).then_some((vchannel.as_str(), checkpoint))
    })
}

/// Records where the collection begins in the log, for nodes that read it for the first time. The creation may have
/// been appended twice, so the first acknowledged position stays.
fn begins(
    ctx: &mut CommandContext<'_, '_>,
    row: &mut store::Collection,
    vchannel: &str,
    checkpoint: &AckedCheckpoint,
) -> io::Result<bool> {
    let is_known = row.start_positions.iter().any(|known| known.channel_name == vchannel);
    if is_known || !row.vchannels.iter().any(|own| own == vchannel) {
        return Ok(false);
    }
    let is_start = |position: &MsgPosition| segment::is_start(&position.msg_id, position.wal_name, ctx.apply_version);
    let Some(position) = position(vchannel, checkpoint).filter(is_start) else { return Ok(false) };
    segment::begin_channel(ctx.txn, &position)?;
    row.start_positions.push(position);
    Ok(true)
}

/// Records the time of the schema change. Searches wait until nodes have read the log up to it, and with it the schema.
fn holds_since(row: &mut store::Collection, time_tick: u64) -> bool {
    let is_later = time_tick > row.updated_ts;
    row.updated_ts = row.updated_ts.max(time_tick);
    is_later
}

/// Converts a message's position to the form in which nodes seek it.
fn position(vchannel: &str, checkpoint: &AckedCheckpoint) -> Option<MsgPosition> {
    let id = checkpoint.message_id.as_ref()?;
    Some(MsgPosition {
        channel_name: vchannel.to_owned(),
        msg_id: serialized(id)?,
        timestamp: checkpoint.time_tick,
        wal_name: id.wal_name,
        ..MsgPosition::default()
    })
}

/// Encodes the id as the log's own client does. In messages the id is text.
fn serialized(id: &MessageId) -> Option<Vec<u8>> {
    Some(match WalName::try_from(id.wal_name) {
        Ok(WalName::RocksMq | WalName::Kafka) => i64::from_str_radix(&id.id, BASE).ok()?.to_le_bytes().to_vec(),
        Ok(WalName::Pulsar | WalName::WoodPecker) => BASE64_STANDARD.decode(&id.id).ok()?,
        Ok(WalName::Test) => id.id.as_bytes().to_vec(),
        Ok(WalName::Unknown) | Err(_) => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Data from a cluster of Milvus 2.6.20: the reply to the append and the output of DescribeCollection.
    #[test]
    fn message_ids_are_encoded_as_by_the_logs_client() {
        let id = |id: &str, wal: WalName| MessageId { id: id.into(), wal_name: wal.into() };
        let shown = |id: &MessageId| serialized(id).map(|bytes| BASE64_STANDARD.encode(bytes));
        assert_eq!(shown(&id("3kvtpgw7jg92", WalName::RocksMq)).as_deref(), Some("BgB0/X8cigY="));
        assert_eq!(shown(&id("3kvtpgw8h5vn", WalName::RocksMq)).as_deref(), Some("AwCM/X8cigY="));
        assert_eq!(shown(&id("f", WalName::Kafka)).as_deref(), Some("DwAAAAAAAAA="));
        assert_eq!(shown(&id("CAEQAg==", WalName::Pulsar)).as_deref(), Some("CAEQAg=="));
        assert_eq!(shown(&id("17", WalName::Test)).as_deref(), Some("MTc="));
        assert_eq!(shown(&id("", WalName::WoodPecker)).as_deref(), Some(""));
        for wrong in [id("!", WalName::Kafka), id("7", WalName::Unknown)] {
            assert_eq!(shown(&wrong), None);
        }
    }
}
