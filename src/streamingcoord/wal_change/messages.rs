//! The messages that a change appends to a WAL.

use roost_state_machine::pb::messages::{
    AlterWalMessageHeader, BroadcastHeader, CreateDatabaseMessageHeader, FlushAllMessageHeader, Message, MessageType,
};
use roost_state_machine::state::streaming::broadcast::message;

/// Proxies split their writes into messages of up to this size. Kafka's default limit is half of it.
const LARGE_MESSAGE_BYTES: usize = 2 << 20;

/// The node saves all buffers of the pchannel when it reads this.
pub(super) fn flush_all(pchannel: &str) -> Message {
    let mut flush = message::unicast(MessageType::FlushAll, pchannel, &FlushAllMessageHeader {}, Vec::new());
    flush.properties.insert(message::PCHANNEL_LEVEL.to_owned(), String::new());
    flush
}

/// The last message of a WAL, at which a delegator of Milvus 3.0 stops reading it.
///
/// Milvus' coordinator marks it as a message for the whole pchannel, and the node then changes the WAL itself, in steps
/// that do not survive its crash. A node skips it in a control channel, and only acknowledges it.
pub(super) fn end_of_wal(pchannel: &str, target: i32, id: u64) -> Message {
    let vchannel = message::control_channel(pchannel);
    let header = AlterWalMessageHeader { target_wal_name: target, ..Default::default() };
    let mut end = message::unicast(MessageType::AlterWal, &vchannel, &header, Vec::new());
    let broadcast = BroadcastHeader { broadcast_id: id, vchannels: vec![vchannel], ..Default::default() };
    end.properties.insert(message::BROADCAST_HEADER.to_owned(), message::encode_header(&broadcast));
    end
}

/// A message that no node acts on, and that no compression shrinks.
pub(super) fn large_notice(pchannel: &str) -> Message {
    let xorshift = |state: &u64| {
        let state = state ^ (state << 13);
        let state = state ^ (state >> 7);
        Some(state ^ (state << 17))
    };
    let noise = std::iter::successors(Some(1), xorshift).flat_map(u64::to_le_bytes).take(LARGE_MESSAGE_BYTES);
    let header = CreateDatabaseMessageHeader::default();
    message::unicast(MessageType::CreateDatabase, &message::control_channel(pchannel), &header, noise.collect())
}
