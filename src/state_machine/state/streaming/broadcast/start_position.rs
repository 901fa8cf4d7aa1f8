//! Determines a collection's start position in each WAL. Nodes read from there, so no insert may precede it.
//!
//! The start is usually the CreateCollection message. But while no streaming node is up, proxies see a collection
//! before the WAL has that message, and their inserts wait for the next node. That node may know the collection from an
//! unacknowledged copy of the message, or from the list that it fetches when it first opens a WAL. It then appends
//! inserts ahead of the acknowledged CreateCollection, so the start must be earlier.

use std::io;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use roost_machine::kv::{Read, Txn};

use super::message::to_pchannel;
use crate::pb::common::{MessageId, WalName};
use crate::pb::msg::MsgPosition;
use crate::pb::store;
use crate::pb::streaming::AckedCheckpoint;
use crate::state::cluster::worker;
use crate::state::data::segment;
use crate::state::streaming::pchannel;
use crate::state::{CommandContext, LOGICAL_BITS};

const MESSAGE_ID_RADIX: u32 = 36;

/// Records the collection's start position on this vchannel. The first ack wins. Returns whether `row` changed.
pub(super) fn record(
    ctx: &mut CommandContext<'_, '_>,
    task: &store::BroadcastTask,
    row: &mut store::Collection,
    vchannel: &str,
    checkpoint: &AckedCheckpoint,
) -> io::Result<bool> {
    let is_recorded = row.start_positions.iter().any(|start| start.channel_name == vchannel);
    if is_recorded || !row.vchannels.iter().any(|name| name == vchannel) {
        return Ok(false);
    }
    let created = checkpoint.message_id.as_ref().and_then(|id| msg_position(vchannel, id, checkpoint.time_tick));
    let is_valid_start =
        |position: &MsgPosition| segment::is_valid_start(&position.msg_id, position.wal_name, ctx.rules);
    let Some(mut start) = created.filter(is_valid_start) else { return Ok(false) };
    if ctx.rules.start_may_precede_creation() && may_have_earlier_rows(ctx.txn, task, vchannel)? {
        let oldest_row_ts = row.created_ts.min(task.created_ms << LOGICAL_BITS);
        start = safe_start(ctx.txn, &start, oldest_row_ts)?.unwrap_or(start);
    }
    segment::init_checkpoint(ctx.txn, &start)?;
    row.start_positions.push(start);
    Ok(true)
}

/// Starts a vchannel where its WAL will be replayed from after a restore. The old cluster may have finished an undrop
/// that is still in progress in the backup, so rows may precede the CreateCollection that this cluster sends.
pub(crate) fn start_at_recovery_checkpoint(txn: &mut Txn<'_>, vchannel: &str, oldest_row_ts: u64) -> io::Result<()> {
    let root = worker::root(txn)?.unwrap_or_default();
    let checkpoint = pchannel::recovery_checkpoint(txn, &root, to_pchannel(vchannel))?.unwrap_or_default();
    let start =
        checkpoint.message_id.and_then(|id| msg_position(vchannel, &id, checkpoint.time_tick.max(oldest_row_ts)));
    start.map_or(Ok(()), |start| segment::init_checkpoint(txn, &start))
}

/// Whether the CreateCollection was backfilled (`is_belated`), or a node has opened the WAL since it was enqueued.
fn may_have_earlier_rows(read: &dyn Read, task: &store::BroadcastTask, vchannel: &str) -> io::Result<bool> {
    let wal = pchannel::find(read, to_pchannel(vchannel))?;
    Ok(task.is_belated || wal.is_some_and(|wal| wal.changed_ms > task.created_ms))
}

/// Returns an earlier start that precedes every row: the WAL's recovery checkpoint, or the WAL's beginning if it has
/// none. The checkpoint passes a CreateCollection only after Roost has the ack, and does not advance while the
/// collection has no start position.
fn safe_start(read: &dyn Read, created: &MsgPosition, oldest_row_ts: u64) -> io::Result<Option<MsgPosition>> {
    let vchannel = &created.channel_name;
    let root = worker::root(read)?.unwrap_or_default();
    let checkpoint = pchannel::recovery_checkpoint(read, &root, to_pchannel(vchannel))?.unwrap_or_default();
    if checkpoint.time_tick >= created.timestamp {
        return Ok(None);
    }
    let id = checkpoint.message_id.or_else(|| earliest_id(created.wal_name()));
    let timestamp = checkpoint.time_tick.max(oldest_row_ts).min(created.timestamp);
    Ok(id.and_then(|id| msg_position(vchannel, &id, timestamp)))
}

/// Returns the id of a WAL's first message.
pub(crate) fn earliest_id(wal: WalName) -> Option<MessageId> {
    let id = match wal {
        WalName::WoodPecker => "",
        // Ledger 0, entry 0.
        WalName::Pulsar => "CAAQAA==",
        WalName::RocksMq | WalName::Kafka | WalName::Test => "0",
        WalName::Unknown => return None,
    };
    Some(MessageId { id: id.to_owned(), wal_name: wal.into() })
}

/// Builds the `MsgPosition` that nodes seek to.
pub(crate) fn msg_position(vchannel: &str, id: &MessageId, timestamp: u64) -> Option<MsgPosition> {
    Some(MsgPosition {
        channel_name: vchannel.to_owned(),
        msg_id: serialize_id(id)?,
        timestamp,
        wal_name: id.wal_name,
        ..MsgPosition::default()
    })
}

/// Converts a message id from its text form to the binary encoding of the WAL's client library.
fn serialize_id(id: &MessageId) -> Option<Vec<u8>> {
    Some(match WalName::try_from(id.wal_name) {
        Ok(WalName::RocksMq | WalName::Kafka) => {
            i64::from_str_radix(&id.id, MESSAGE_ID_RADIX).ok()?.to_le_bytes().to_vec()
        }
        Ok(WalName::Pulsar | WalName::WoodPecker) => BASE64_STANDARD.decode(&id.id).ok()?,
        Ok(WalName::Test) => id.id.as_bytes().to_vec(),
        Ok(WalName::Unknown) | Err(_) => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Uses an append response and the DescribeCollection output captured from Milvus 2.6.20.
    #[test]
    fn message_ids_are_encoded_like_the_wal_client() {
        let id = |id: &str, wal: WalName| MessageId { id: id.into(), wal_name: wal.into() };
        let encode = |id: &MessageId| serialize_id(id).map(|bytes| BASE64_STANDARD.encode(bytes));
        assert_eq!(encode(&id("3kvtpgw7jg92", WalName::RocksMq)).as_deref(), Some("BgB0/X8cigY="));
        assert_eq!(encode(&id("3kvtpgw8h5vn", WalName::RocksMq)).as_deref(), Some("AwCM/X8cigY="));
        assert_eq!(encode(&id("f", WalName::Kafka)).as_deref(), Some("DwAAAAAAAAA="));
        assert_eq!(encode(&id("CAEQAg==", WalName::Pulsar)).as_deref(), Some("CAEQAg=="));
        assert_eq!(encode(&id("17", WalName::Test)).as_deref(), Some("MTc="));
        assert_eq!(encode(&id("", WalName::WoodPecker)).as_deref(), Some(""));
        for invalid in [id("!", WalName::Kafka), id("7", WalName::Unknown)] {
            assert_eq!(encode(&invalid), None);
        }
    }
}
