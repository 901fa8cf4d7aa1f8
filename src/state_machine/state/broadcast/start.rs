//! Where a collection begins in a log. Nodes read from there, so no row may precede that position.
//!
//! It is usually the position of the creation. But proxies see a collection early while no streaming node exists, and
//! their rows wait for the next one. That node may know the collection from a copy of the creation that was never
//! answered, or from the list that it requests at a log's first opening. It then takes rows before the recorded copy.

use std::io;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use roost_raft::kv::{Read, Txn};

use super::message::pchannel_of;
use crate::pb::common::{MessageId, WalName};
use crate::pb::msg::MsgPosition;
use crate::pb::store;
use crate::pb::streaming::AckedCheckpoint;
use crate::state::context::CommandContext;
use crate::state::{LOGICAL_BITS, pchannel, segment, worker};

/// The first apply version in which a collection may begin before its creation.
pub(super) const EARLY_SINCE: u32 = 11;
/// The base in which Milvus writes numeric message ids.
const BASE: u32 = 36;

/// Records where the collection begins in the log of this vchannel. The first acknowledgement decides.
pub(super) fn record(
    ctx: &mut CommandContext<'_, '_>,
    task: &store::BroadcastTask,
    row: &mut store::Collection,
    vchannel: &str,
    checkpoint: &AckedCheckpoint,
) -> io::Result<bool> {
    let is_known = row.start_positions.iter().any(|known| known.channel_name == vchannel);
    if is_known || !row.vchannels.iter().any(|own| own == vchannel) {
        return Ok(false);
    }
    let created = checkpoint.message_id.as_ref().and_then(|id| position(vchannel, id, checkpoint.time_tick));
    let is_start = |position: &MsgPosition| segment::is_start(&position.msg_id, position.wal_name, ctx.apply_version);
    let Some(mut start) = created.filter(is_start) else { return Ok(false) };
    if ctx.apply_version >= EARLY_SINCE && may_follow_rows(ctx.txn, task, vchannel)? {
        let oldest_row_ts = row.created_ts.min(task.created_ms << LOGICAL_BITS);
        start = before_all_rows(ctx.txn, &start, oldest_row_ts)?.unwrap_or(start);
    }
    segment::begin_channel(ctx.txn, &start)?;
    row.start_positions.push(start);
    Ok(true)
}

/// Lets a vchannel begin where its WAL will be replayed from. The old cluster may have finished an undrop that the
/// backup has only begun, so rows may precede the creation that this cluster sends.
pub(in crate::state) fn begin_before_replay(txn: &mut Txn<'_>, vchannel: &str, oldest_row_ts: u64) -> io::Result<()> {
    let root = worker::root(txn)?.unwrap_or_default();
    let recovered = pchannel::recovery_checkpoint(txn, &root, pchannel_of(vchannel))?.unwrap_or_default();
    let start = recovered.message_id.and_then(|id| position(vchannel, &id, recovered.time_tick.max(oldest_row_ts)));
    start.map_or(Ok(()), |start| segment::begin_channel(txn, &start))
}

/// Whether a node has opened the log since the collection was created.
fn may_follow_rows(read: &dyn Read, task: &store::BroadcastTask, vchannel: &str) -> io::Result<bool> {
    let log = pchannel::find(read, pchannel_of(vchannel))?;
    Ok(task.is_belated || log.is_some_and(|log| log.changed_ms > task.created_ms))
}

/// A node's recovery state passes a creation only after Roost has its acknowledgement, and stands still while the
/// collection has no position. So it precedes every row. Without one, the whole log must be read.
fn before_all_rows(read: &dyn Read, created: &MsgPosition, oldest_row_ts: u64) -> io::Result<Option<MsgPosition>> {
    let vchannel = &created.channel_name;
    let root = worker::root(read)?.unwrap_or_default();
    let recovered = pchannel::recovery_checkpoint(read, &root, pchannel_of(vchannel))?.unwrap_or_default();
    if recovered.time_tick >= created.timestamp {
        return Ok(None);
    }
    let id = recovered.message_id.or_else(|| first_id(created.wal_name()));
    let timestamp = recovered.time_tick.max(oldest_row_ts).min(created.timestamp);
    Ok(id.and_then(|id| position(vchannel, &id, timestamp)))
}

/// Returns the id of the first message of a log.
fn first_id(wal: WalName) -> Option<MessageId> {
    let id = match wal {
        WalName::WoodPecker => "",
        // Ledger 0, entry 0.
        WalName::Pulsar => "CAAQAA==",
        WalName::RocksMq | WalName::Kafka | WalName::Test => "0",
        WalName::Unknown => return None,
    };
    Some(MessageId { id: id.to_owned(), wal_name: wal.into() })
}

/// Converts a message's position to the form in which nodes seek it.
fn position(vchannel: &str, id: &MessageId, timestamp: u64) -> Option<MsgPosition> {
    Some(MsgPosition {
        channel_name: vchannel.to_owned(),
        msg_id: serialized(id)?,
        timestamp,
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
