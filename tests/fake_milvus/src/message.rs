//! What a streaming node reads in a message's properties and adds to them, by Milvus 2.6's short keys.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use prost::Message as _;

use super::store::Row;
use super::wal::Record;
use roost_core::pb::common::{ImmutableMessage, MessageId, WalName};
use roost_core::pb::messages::{BroadcastHeader, Message, MessageType};
use roost_core::pb::msg::MsgPosition;
use roost_core::pb::sim::Rows;

/// Its type, decimal.
const TYPE: &str = "_t";
/// The form of its body.
const VERSION: &str = "_v";
/// The header of its type, base64.
const HEADER: &str = "_h";
/// The virtual channel that it is for; none: all of its pchannel.
const VCHANNEL: &str = "_vc";
/// It is for the whole pchannel, whatever its virtual channel is.
const WHOLE_PCHANNEL: &str = "_pcl";
/// When it was accepted, base 36.
const TIME_TICK: &str = "_tt";
/// Its time tick must not be smaller than this, base 36.
const BARRIER: &str = "_btt";
/// The id of a message before which everything has a smaller time tick.
const LAST_CONFIRMED: &str = "_lc";
/// The term under which it was accepted, base 36.
const TERM: &str = "_wt";
/// The header of a broadcast, base64.
const BROADCAST: &str = "_bh";
/// How the channel ends that only orders messages of the whole cluster.
const CONTROL: &str = "_vcchan";
/// The messages in one segment of a log.
const SEGMENT_ENTRIES: u64 = 100;

/// A message of a node's own.
pub fn own(kind: MessageType, vchannel: &str, header: &impl prost::Message, payload: Vec<u8>) -> Message {
    let version = if is_first_form(kind) { 1 } else { 2 };
    let properties = [
        (TYPE, (kind as i32).to_string()),
        (VERSION, version.to_string()),
        (HEADER, BASE64_STANDARD.encode(header.encode_to_vec())),
        (VCHANNEL, vchannel.to_owned()),
    ];
    Message { payload, properties: properties.map(|(key, value)| (key.to_owned(), value)).into() }
}

/// Types whose bodies are older than the streaming nodes: a reader takes the wrong one for damaged, and ends.
fn is_first_form(kind: MessageType) -> bool {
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

/// Why a reader would end at this message, if it would.
pub fn poison(properties: &BTreeMap<String, String>) -> Option<String> {
    let kind = kind(properties)?;
    let (said, due) = (properties.get(VERSION)?, if is_first_form(kind) { "1" } else { "2" });
    (said != due).then(|| format!("{kind:?} has _v {said}, its readers expect {due}"))
}

/// The message as consumers see it.
pub fn accepted(message: Message, offset: u64, time_tick: u64, term: i64) -> ImmutableMessage {
    let mut properties = message.properties;
    properties.insert(TIME_TICK.to_owned(), base36(time_tick));
    properties.insert(TERM.to_owned(), base36(term.unsigned_abs()));
    // Ticks are given in the order of offsets, so each message confirms itself.
    properties.insert(LAST_CONFIRMED.to_owned(), id(offset).id);
    ImmutableMessage { id: Some(id(offset)), payload: message.payload, properties }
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

static IS_PULSAR: AtomicBool = AtomicBool::new(false);

/// Makes all logs of this process Pulsar's.
pub fn use_pulsar() {
    IS_PULSAR.store(true, Ordering::Relaxed);
}

fn wal_name() -> WalName {
    if IS_PULSAR.load(Ordering::Relaxed) { WalName::Pulsar } else { WalName::WoodPecker }
}

fn encoded(offset: u64) -> Vec<u8> {
    let (segment, entry) = (offset / SEGMENT_ENTRIES, offset % SEGMENT_ENTRIES);
    match wal_name() {
        WalName::Pulsar => PulsarMessageId { ledger: segment, entry }.encode_to_vec(),
        _ => LogMessageId { segment, entry }.encode_to_vec(),
    }
}

fn decoded(bytes: &[u8]) -> Option<u64> {
    let LogMessageId { segment, entry } = LogMessageId::decode(bytes).ok()?;
    segment.checked_mul(SEGMENT_ENTRIES)?.checked_add(entry)
}

/// A message's id.
pub fn id(offset: u64) -> MessageId {
    MessageId { id: BASE64_STANDARD.encode(encoded(offset)), wal_name: wal_name().into() }
}

/// The offset that an id stands for.
pub fn offset(id: &MessageId) -> Option<u64> {
    decoded(&BASE64_STANDARD.decode(&id.id).ok()?)
}

/// The place of a message, as it is told to the coordinator.
pub fn position(vchannel: &str, offset: u64, timestamp: u64) -> MsgPosition {
    MsgPosition {
        channel_name: vchannel.to_owned(),
        msg_id: encoded(offset),
        timestamp,
        wal_name: wal_name().into(),
        ..MsgPosition::default()
    }
}

/// The offset of a place that the coordinator names. Milvus' nodes end at bytes that are none.
pub fn offset_of(position: &MsgPosition) -> Option<u64> {
    decoded(&position.msg_id).filter(|_| position.wal_name == i32::from(wal_name()))
}

pub fn vchannel(properties: &BTreeMap<String, String>) -> Option<&str> {
    properties.get(VCHANNEL).map(String::as_str)
}

/// Returns the time that its tick must reach, or 0.
pub fn barrier(properties: &BTreeMap<String, String>) -> u64 {
    properties.get(BARRIER).and_then(|digits| u64::from_str_radix(digits, 36).ok()).unwrap_or_default()
}

/// Milvus' number of its type.
pub fn message_type(properties: &BTreeMap<String, String>) -> Option<i32> {
    properties.get(TYPE)?.parse().ok()
}

pub fn kind(properties: &BTreeMap<String, String>) -> Option<MessageType> {
    MessageType::try_from(message_type(properties)?).ok()
}

/// What its type says of it; the empty header if there is none.
pub fn header<T: prost::Message + Default>(properties: &BTreeMap<String, String>) -> T {
    properties.get(HEADER).and_then(|text| decode(text)).unwrap_or_default()
}

/// The rows of an insert or a delete.
pub fn rows(record: &Record) -> Vec<Row> {
    let Rows { keys, row_ids } = Rows::decode(record.message.payload.as_slice()).unwrap_or_default();
    let ids = row_ids.into_iter().chain(std::iter::repeat(0));
    keys.into_iter().zip(ids).map(|(key, id)| Row { time_tick: record.time_tick, key, id }).collect()
}

/// Whether it is only there for the order of changes: no rows are concerned.
pub fn is_control(properties: &BTreeMap<String, String>) -> bool {
    vchannel(properties).is_some_and(|vchannel| vchannel.ends_with(CONTROL)) && !properties.contains_key(WHOLE_PCHANNEL)
}

fn decode<T: prost::Message + Default>(text: &str) -> Option<T> {
    T::decode(BASE64_STANDARD.decode(text).ok()?.as_slice()).ok()
}

/// The broadcast that it belongs to, if it does.
pub fn broadcast(properties: &BTreeMap<String, String>) -> Option<BroadcastHeader> {
    decode(properties.get(BROADCAST)?)
}

/// Whether a virtual channel is one of a pchannel: `<pchannel>_<collection>v<shard>`, or the pchannel itself.
pub fn is_on(vchannel: &str, pchannel: &str) -> bool {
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
    use super::*;
    use roost_core::pb::messages::FlushMessageHeader;

    #[test]
    fn numbers_are_written_in_base_36() {
        assert_eq!((base36(0), base36(35), base36(36)), ("0".to_owned(), "z".to_owned(), "10".to_owned()));
        assert_eq!(u64::from_str_radix(&base36(u64::MAX), 36), Ok(u64::MAX));
    }

    #[test]
    fn virtual_channels_belong_to_their_pchannel() {
        assert!(is_on("by-dev-rootcoord-dml_1_449v0", "by-dev-rootcoord-dml_1"));
        assert!(is_on("by-dev-rootcoord-dml_1", "by-dev-rootcoord-dml_1"));
        assert!(!is_on("by-dev-rootcoord-dml_10_449v0", "by-dev-rootcoord-dml_1"));
        assert!(!is_on("other", "by-dev-rootcoord-dml_1"));
    }

    #[test]
    fn a_message_is_read_as_it_was_written() {
        let header = FlushMessageHeader { segment_id: 7, ..FlushMessageHeader::default() };
        let message = own(MessageType::Flush, "dml_0_449v0", &header, Vec::new());
        let properties = &message.properties;
        assert_eq!(super::header::<FlushMessageHeader>(properties), header);
        assert_eq!((kind(properties), vchannel(properties)), (Some(MessageType::Flush), Some("dml_0_449v0")));
        assert!(poison(properties).is_none() && !is_control(properties));
        let mut wrong = own(MessageType::CreateCollection, "dml_0_vcchan", &header, Vec::new()).properties;
        assert!(poison(&wrong).is_none() && is_control(&wrong));
        wrong.insert("_v".into(), "2".into());
        assert_eq!(poison(&wrong).unwrap(), "CreateCollection has _v 2, its readers expect 1");
        let place = position("dml_0_449v0", 258, 9);
        assert_eq!((offset_of(&place), offset(&id(258))), (Some(258), Some(258)));
        assert_eq!(place.msg_id, [8, 2, 16, 58]);
        let first = position("dml_0_449v0", 0, 9);
        assert_eq!((first.msg_id.len(), offset_of(&first), id(0).id.len()), (0, Some(0), 0));
        assert_eq!(offset_of(&MsgPosition::default()), None);
    }
}
