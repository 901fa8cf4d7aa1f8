//! The changes of one revision, encoded at most once for all watchers.

use std::sync::{Arc, OnceLock};

use bytes::{Bytes, BytesMut};
use prost::encoding::{self, WireType};
use roost_state_machine::pb::etcd::kv;
use roost_state_machine::state::keyspace::KeysChanged;

/// The number of the field `events` in a WatchResponse.
const EVENTS_FIELD: u32 = 11;
/// Approximate size of an event without its keys and values.
const EVENT_OVERHEAD: usize = 64;
// Field numbers in `Event`.
const TYPE_FIELD: u32 = 1;
const KV_FIELD: u32 = 2;
const PREV_KV_FIELD: u32 = 3;

/// The changes of one revision, shared by every stream that receives some of them.
pub struct WatchChange {
    source: Arc<KeysChanged>,
    has_prev: bool,
    encoded: Vec<EncodedEvent>,
    bytes: usize,
}

/// One event as a WatchResponse's field, without and with the previous value.
#[derive(Default)]
struct EncodedEvent {
    plain: OnceLock<Bytes>,
    with_prev: OnceLock<Bytes>,
}

impl WatchChange {
    /// `has_prev` states whether the events were read with their previous values.
    pub fn new(source: Arc<KeysChanged>, has_prev: bool) -> Self {
        let events = source.events.as_deref().unwrap_or_default();
        let encoded = events.iter().map(|_| EncodedEvent::default()).collect();
        let bytes = events.iter().map(event_size).sum();
        WatchChange { source, has_prev, encoded, bytes }
    }

    pub fn revision(&self) -> i64 {
        self.source.revision
    }

    pub fn events(&self) -> &[kv::Event] {
        self.source.events.as_deref().unwrap_or_default()
    }

    pub fn has_prev(&self) -> bool {
        self.has_prev
    }

    /// Returns the approximate size in memory.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the event at `index`, encoded as a response field, or empty bytes if there is no such event.
    pub fn encoded(&self, index: usize, with_prev: bool) -> Bytes {
        let (Some(event), Some(encoded)) = (self.events().get(index), self.encoded.get(index)) else {
            return Bytes::new();
        };
        // Without a previous value, both forms have the same bytes.
        match event.prev_kv.as_ref().filter(|_| with_prev) {
            Some(prev) => encoded.with_prev.get_or_init(|| encode(event, Some(prev))).clone(),
            None => encoded.plain.get_or_init(|| encode(event, None)).clone(),
        }
    }
}

fn event_size(event: &kv::Event) -> usize {
    let size = |row: &Option<kv::KeyValue>| row.as_ref().map_or(0, |row| row.key.len() + row.value.len());
    EVENT_OVERHEAD + size(&event.kv) + size(&event.prev_kv)
}

/// Encodes an event as prost would encode it within a response. Leaving out the previous value needs no copy of the
/// event.
fn encode(event: &kv::Event, prev: Option<&kv::KeyValue>) -> Bytes {
    let row = |field: u32, row: Option<&kv::KeyValue>| row.map_or(0, |row| encoding::message::encoded_len(field, row));
    let type_len = if event.r#type == 0 { 0 } else { encoding::int32::encoded_len(TYPE_FIELD, &event.r#type) };
    let length = type_len + row(KV_FIELD, event.kv.as_ref()) + row(PREV_KV_FIELD, prev);
    let mut buffer = BytesMut::with_capacity(length + 2 * encoding::encoded_len_varint(length as u64));
    encoding::encode_key(EVENTS_FIELD, WireType::LengthDelimited, &mut buffer);
    encoding::encode_varint(length as u64, &mut buffer);
    if event.r#type != 0 {
        encoding::int32::encode(TYPE_FIELD, &event.r#type, &mut buffer);
    }
    for (field, row) in [(KV_FIELD, event.kv.as_ref()), (PREV_KV_FIELD, prev)] {
        if let Some(row) = row {
            encoding::message::encode(field, row, &mut buffer);
        }
    }
    buffer.freeze()
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use roost_state_machine::pb::etcd::api;

    use super::*;

    #[test]
    fn encoded_events_are_what_the_message_would_be() {
        let row = |value: &str| kv::KeyValue {
            key: b"key".to_vec(),
            value: value.repeat(100).into_bytes(),
            mod_revision: 7,
            lease: -3,
            ..Default::default()
        };
        let put = kv::Event { r#type: 0, kv: Some(row("a")), prev_kv: Some(row("b")) };
        let delete = kv::Event { r#type: 1, kv: Some(row("")), prev_kv: None };
        let events = vec![put.clone(), delete.clone()];
        let change = WatchChange::new(Arc::new(KeysChanged { revision: 7, events: Some(events.clone()) }), true);
        let joined = |with_prev| [change.encoded(0, with_prev), change.encoded(1, with_prev)].concat();
        let whole = api::WatchResponse { events, ..Default::default() };
        assert_eq!(joined(true), whole.encode_to_vec());
        let without = vec![kv::Event { prev_kv: None, ..put }, delete];
        assert_eq!(joined(false), api::WatchResponse { events: without, ..Default::default() }.encode_to_vec());
        assert!(change.encoded(2, true).is_empty());
        assert!(change.bytes() > 200);
    }
}
