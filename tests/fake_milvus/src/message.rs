//! Reads and writes the properties and ids of WAL messages. The short property keys are those of Milvus 2.6.

use std::collections::BTreeMap;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use prost::Message as _;
use roost_state_machine::pb::common::{ImmutableMessage, MessageId, WalName};
use roost_state_machine::pb::messages::{BroadcastHeader, Message, MessageType};
use roost_state_machine::pb::msg::MsgPosition;
use roost_state_machine::pb::sim::Rows;

use super::store::Row;
use super::wal::WalRecord;

/// The message type, in decimal.
const TYPE: &str = "_t";
/// The format version of the body.
const VERSION: &str = "_v";
/// The type-specific header, in base64.
const HEADER: &str = "_h";
/// The target vchannel. If absent, the message is for all vchannels of the pchannel.
const VCHANNEL: &str = "_vc";
/// Marks a message that applies to the whole pchannel, regardless of its vchannel.
const WHOLE_PCHANNEL: &str = "_pcl";
/// The time tick assigned on append, in base 36.
const TIME_TICK: &str = "_tt";
/// The lower bound of the message's time tick, in base 36.
const BARRIER: &str = "_btt";
/// The id of a message before which everything has a smaller time tick.
const LAST_CONFIRMED: &str = "_lc";
/// The term under which the message was appended, in base 36.
const TERM: &str = "_wt";
/// The header of a broadcast, base64.
const BROADCAST: &str = "_bh";
/// The name suffix of the control channel, which only orders cluster-wide messages.
const CONTROL_SUFFIX: &str = "_vcchan";
/// The number of messages per WAL segment.
const SEGMENT_ENTRIES: u64 = 100;

/// Builds a message that a simulated node appends itself.
pub fn new_message(kind: MessageType, vchannel: &str, header: &impl prost::Message, payload: Vec<u8>) -> Message {
    let version = if has_v1_body(kind) { 1 } else { 2 };
    let properties = [
        (TYPE, (kind as i32).to_string()),
        (VERSION, version.to_string()),
        (HEADER, BASE64_STANDARD.encode(header.encode_to_vec())),
        (VCHANNEL, vchannel.to_owned()),
    ];
    Message { payload, properties: properties.map(|(key, value)| (key.to_owned(), value)).into() }
}

/// Whether the body format predates streaming nodes. A Milvus reader crashes on a message with the wrong version.
fn has_v1_body(kind: MessageType) -> bool {
    use MessageType as T;
    matches!(
        kind,
        T::TimeTick
            | T::Insert
            | T::Delete
            | T::CreateCollection
            | T::DropCollection
            | T::CreatePartition
            | T::DropPartition
            | T::Import
    )
}

/// Describes the mismatch if the message has a version that would crash a Milvus reader.
pub fn version_mismatch(properties: &BTreeMap<String, String>) -> Option<String> {
    let kind = kind(properties)?;
    let actual = properties.get(VERSION)?;
    let expected = if has_v1_body(kind) { "1" } else { "2" };
    (actual != expected).then(|| format!("{kind:?} has _v {actual}, its readers expect {expected}"))
}

/// Adds the id and the properties that the WAL assigns on append.
pub fn into_immutable(message: Message, id: MessageId, time_tick: u64, term: i64) -> ImmutableMessage {
    let mut properties = message.properties;
    properties.insert(TIME_TICK.to_owned(), base36(time_tick));
    properties.insert(TERM.to_owned(), base36(term.unsigned_abs()));
    // Time ticks are assigned in offset order, so each message is its own last confirmed message.
    properties.insert(LAST_CONFIRMED.to_owned(), id.id.clone());
    ImmutableMessage { id: Some(id), payload: message.payload, properties }
}

/// Woodpecker's id of a message. The first one, 0/0, is encoded as no bytes at all.
#[derive(prost::Message)]
struct LogMessageId {
    #[prost(uint64, tag = "1")]
    segment: u64,
    #[prost(uint64, tag = "2")]
    entry: u64,
}

/// Pulsar's id has the same fields, and is never empty.
#[derive(prost::Message)]
struct PulsarMessageId {
    #[prost(uint64, required, tag = "1")]
    ledger: u64,
    #[prost(uint64, required, tag = "2")]
    entry: u64,
}

fn encode_id(kind: WalName, offset: u64) -> Vec<u8> {
    let segment = offset / SEGMENT_ENTRIES;
    let entry = offset % SEGMENT_ENTRIES;
    match kind {
        WalName::Kafka => offset.to_le_bytes().to_vec(),
        WalName::Pulsar => PulsarMessageId { ledger: segment, entry }.encode_to_vec(),
        _ => LogMessageId { segment, entry }.encode_to_vec(),
    }
}

fn decode_id(kind: WalName, bytes: &[u8]) -> Option<u64> {
    match kind {
        WalName::Kafka => bytes.try_into().ok().map(u64::from_le_bytes),
        WalName::Pulsar | WalName::WoodPecker => {
            let LogMessageId { segment, entry } = LogMessageId::decode(bytes).ok()?;
            segment.checked_mul(SEGMENT_ENTRIES)?.checked_add(entry)
        }
        _ => None,
    }
}

/// Returns the id of the message at `offset`.
pub fn id(kind: WalName, offset: u64) -> MessageId {
    let id = if kind == WalName::Kafka { base36(offset) } else { BASE64_STANDARD.encode(encode_id(kind, offset)) };
    MessageId { id, wal_name: kind.into() }
}

/// The offset that an id stands for.
pub fn offset(id: &MessageId) -> Option<u64> {
    match id.wal_name() {
        WalName::Kafka => u64::from_str_radix(&id.id, 36).ok(),
        WalName::Pulsar => decode_id(WalName::Pulsar, &BASE64_STANDARD.decode(&id.id).ok()?),
        _ => decode_id(WalName::WoodPecker, &BASE64_STANDARD.decode(&id.id).ok()?),
    }
}

/// Returns the position of a message, as reported to the coordinator.
pub fn position(vchannel: &str, record: &WalRecord) -> MsgPosition {
    MsgPosition {
        channel_name: vchannel.to_owned(),
        msg_id: encode_id(record.kind, record.offset),
        timestamp: record.time_tick,
        wal_name: record.kind.into(),
        ..MsgPosition::default()
    }
}

/// Decodes the offset of a position from the coordinator. `None` means an invalid id, which crashes a Milvus node.
pub fn offset_of(position: &MsgPosition) -> Option<u64> {
    decode_id(position.wal_name(), &position.msg_id)
}

pub fn vchannel(properties: &BTreeMap<String, String>) -> Option<&str> {
    properties.get(VCHANNEL).map(String::as_str)
}

/// Returns the lower bound of the message's time tick, or 0.
pub fn barrier(properties: &BTreeMap<String, String>) -> u64 {
    properties.get(BARRIER).and_then(|digits| u64::from_str_radix(digits, 36).ok()).unwrap_or_default()
}

/// Returns the message type as Milvus' enum number.
pub fn message_type(properties: &BTreeMap<String, String>) -> Option<i32> {
    properties.get(TYPE)?.parse().ok()
}

pub fn kind(properties: &BTreeMap<String, String>) -> Option<MessageType> {
    MessageType::try_from(message_type(properties)?).ok()
}

/// Decodes the type-specific header. Returns the default header if there is none.
pub fn header<T: prost::Message + Default>(properties: &BTreeMap<String, String>) -> T {
    properties.get(HEADER).and_then(|text| decode(text)).unwrap_or_default()
}

/// The rows of an insert or a delete.
pub fn rows(record: &WalRecord) -> Vec<Row> {
    let Rows { keys, row_ids } = Rows::decode(record.message.payload.as_slice()).unwrap_or_default();
    let ids = row_ids.into_iter().chain(std::iter::repeat(0));
    keys.into_iter().zip(ids).map(|(key, id)| Row { time_tick: record.time_tick, key, id }).collect()
}

/// Whether the message is a control channel copy, which only orders changes and affects no rows.
pub fn is_control(properties: &BTreeMap<String, String>) -> bool {
    vchannel(properties).is_some_and(|vchannel| vchannel.ends_with(CONTROL_SUFFIX))
        && !properties.contains_key(WHOLE_PCHANNEL)
}

fn decode<T: prost::Message + Default>(text: &str) -> Option<T> {
    T::decode(BASE64_STANDARD.decode(text).ok()?.as_slice()).ok()
}

/// Returns the broadcast header, if the message is part of a broadcast.
pub fn broadcast(properties: &BTreeMap<String, String>) -> Option<BroadcastHeader> {
    decode(properties.get(BROADCAST)?)
}

/// Whether a vchannel belongs to a pchannel: it is `<pchannel>_<collection>v<shard>`, or the pchannel itself.
pub fn belongs_to(vchannel: &str, pchannel: &str) -> bool {
    vchannel.strip_prefix(pchannel).is_some_and(|rest| rest.is_empty() || rest.starts_with('_'))
}

fn base36(mut number: u64) -> String {
    let mut digits = Vec::new();
    loop {
        digits.extend(char::from_digit((number % 36) as u32, 36));
        number /= 36;
        if number == 0 {
            return digits.into_iter().rev().collect();
        }
    }
}

#[cfg(test)]
mod tests {
    use roost_state_machine::pb::messages::FlushMessageHeader;

    use super::*;

    #[test]
    fn numbers_are_written_in_base_36() {
        assert_eq!((base36(0), base36(35), base36(36)), ("0".to_owned(), "z".to_owned(), "10".to_owned()));
        assert_eq!(u64::from_str_radix(&base36(u64::MAX), 36), Ok(u64::MAX));
    }

    #[test]
    fn virtual_channels_belong_to_their_pchannel() {
        assert!(belongs_to("by-dev-rootcoord-dml_1_449v0", "by-dev-rootcoord-dml_1"));
        assert!(belongs_to("by-dev-rootcoord-dml_1", "by-dev-rootcoord-dml_1"));
        assert!(!belongs_to("by-dev-rootcoord-dml_10_449v0", "by-dev-rootcoord-dml_1"));
        assert!(!belongs_to("other", "by-dev-rootcoord-dml_1"));
    }

    #[test]
    fn a_message_is_read_as_it_was_written() {
        let header = FlushMessageHeader { segment_id: 7, ..FlushMessageHeader::default() };
        let message = new_message(MessageType::Flush, "dml_0_449v0", &header, Vec::new());
        let properties = &message.properties;
        assert_eq!(super::header::<FlushMessageHeader>(properties), header);
        assert_eq!((kind(properties), vchannel(properties)), (Some(MessageType::Flush), Some("dml_0_449v0")));
        assert!(version_mismatch(properties).is_none() && !is_control(properties));
        let mut wrong = new_message(MessageType::CreateCollection, "dml_0_vcchan", &header, Vec::new()).properties;
        assert!(version_mismatch(&wrong).is_none() && is_control(&wrong));
        wrong.insert("_v".into(), "2".into());
        assert_eq!(version_mismatch(&wrong).unwrap(), "CreateCollection has _v 2, its readers expect 1");
    }

    #[test]
    fn each_kind_of_wal_has_its_ids() {
        let at = |kind, offset| position("v", &WalRecord { kind, offset, time_tick: 9, message: Default::default() });
        for kind in [WalName::WoodPecker, WalName::Kafka, WalName::Pulsar] {
            assert_eq!((offset_of(&at(kind, 258)), offset(&id(kind, 258))), (Some(258), Some(258)));
        }
        assert_eq!(at(WalName::WoodPecker, 258).msg_id, [8, 2, 16, 58]);
        let first = at(WalName::WoodPecker, 0);
        assert_eq!((first.msg_id.len(), offset_of(&first), id(WalName::WoodPecker, 0).id.len()), (0, Some(0), 0));
        assert_eq!(offset_of(&MsgPosition::default()), None);
    }
}
