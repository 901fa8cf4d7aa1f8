//! Follows gRPC's frames and the fields of their messages, in pieces of any size.

use std::sync::Arc;

use roost_core::limits::MAX_NAME_BYTES;

use super::layouts::{FieldLayout, LayoutId, Layouts, NUMBER_BYTES};

const HEADER_BYTES: u32 = 5;
/// A message this small cannot take much, and most are.
const UNSCANNED_BYTES_MAX: u64 = 512;
/// What a byte counts for once the scan cannot follow the message. The decoder may get further before it rejects it.
const UNREADABLE_FACTOR: usize = 256;
/// The decoder's own limit.
const DEPTH_MAX: usize = 100;

/// What the next bytes are.
#[derive(Clone, Copy, Debug)]
enum Expected {
    Header,
    Tag,
    Number,
    Length(Option<FieldLayout>),
    /// Each of these runs lasts up to a place in the stream.
    Skipped(u64),
    Packed(u64),
    Unreadable(u64),
}

/// Estimates the memory of the lists in each message of a request.
pub(super) struct FootprintScan {
    layouts: Arc<Layouts>,
    request: LayoutId,
    /// The number of bytes so far.
    place: u64,
    expected: Expected,
    /// The header or the number that is being read, and how many bytes of it have come.
    value: u64,
    value_bytes: u32,
    /// The open messages with their ends, the outermost first.
    open: Vec<(LayoutId, u64)>,
    footprint: Footprint,
}

/// What is known of one message.
#[derive(Clone, Copy, Default)]
struct Footprint {
    list_bytes: usize,
    items: usize,
    longest_name: usize,
}

impl Footprint {
    /// A name that no valid request has counts once for each item, because a handler may copy it before it refuses it.
    fn bytes(self) -> usize {
        let copies = self.longest_name.saturating_sub(MAX_NAME_BYTES).saturating_mul(self.items);
        self.list_bytes.saturating_add(copies)
    }
}

impl FootprintScan {
    pub fn new(layouts: Arc<Layouts>, request: LayoutId) -> Self {
        let (expected, footprint) = (Expected::Header, Footprint::default());
        FootprintScan { layouts, request, place: 0, expected, value: 0, value_bytes: 0, open: Vec::new(), footprint }
    }

    /// Returns the largest footprint so far of the messages that these bytes belong to.
    pub fn feed(&mut self, mut data: &[u8]) -> usize {
        let mut largest = 0;
        while !data.is_empty() {
            let taken = self.take(data);
            data = data.get(taken..).unwrap_or_default();
            largest = self.footprint.bytes().max(largest);
        }
        largest
    }

    /// Returns the number of bytes that it has used.
    fn take(&mut self, data: &[u8]) -> usize {
        let (Expected::Skipped(end) | Expected::Packed(end) | Expected::Unreadable(end)) = self.expected else {
            self.place += 1;
            data.first().inspect(|byte| self.take_byte(**byte));
            return 1;
        };
        let left = usize::try_from(end.saturating_sub(self.place)).unwrap_or(usize::MAX);
        let run = data.get(..left).unwrap_or(data);
        match self.expected {
            Expected::Packed(_) => self.add(run.iter().filter(|byte| **byte < 0x80).count(), NUMBER_BYTES),
            Expected::Unreadable(_) => self.add(run.len(), UNREADABLE_FACTOR),
            _ => {}
        }
        self.place += run.len() as u64;
        if self.place >= end {
            self.end_field();
        }
        run.len()
    }

    fn take_byte(&mut self, byte: u8) {
        if matches!(self.expected, Expected::Header) {
            return self.take_header(byte);
        }
        self.value |= u64::from(byte & 0x7f).checked_shl(7 * self.value_bytes).unwrap_or(0);
        self.value_bytes += 1;
        if byte < 0x80 {
            let value = self.take_value();
            match self.expected {
                Expected::Tag => self.begin_field(value),
                Expected::Length(field) => self.begin_content(field, value),
                _ => return self.end_field(),
            }
        }
        let is_inside = matches!(self.expected, Expected::Number | Expected::Length(_)) || self.value_bytes > 0;
        if is_inside && (self.value_bytes >= 10 || self.place >= self.innermost_end()) {
            self.give_up();
        }
    }

    fn take_header(&mut self, byte: u8) {
        self.value = self.value << 8 | u64::from(byte);
        self.value_bytes += 1;
        if self.value_bytes < HEADER_BYTES {
            return;
        }
        let length = self.take_value() & u64::from(u32::MAX);
        let end = self.place + length;
        self.footprint = Footprint::default();
        if length <= UNSCANNED_BYTES_MAX {
            self.expected = Expected::Skipped(end);
        } else {
            self.open.push((self.request, end));
            self.expected = Expected::Tag;
        }
    }

    fn begin_field(&mut self, tag: u64) {
        let field = self.open.last().and_then(|(message, _)| self.layouts.field(*message, tag >> 3));
        match tag & 7 {
            0 => {
                self.add(usize::from(matches!(field, Some(FieldLayout::Numbers))), NUMBER_BYTES);
                self.expected = Expected::Number;
            }
            1 => self.begin_content(None, 8),
            2 => self.expected = Expected::Length(field),
            5 => self.begin_content(None, 4),
            _ => self.give_up(),
        }
    }

    fn begin_content(&mut self, field: Option<FieldLayout>, length: u64) {
        let end = self.place.saturating_add(length);
        if end > self.innermost_end() || self.open.len() > DEPTH_MAX {
            return self.give_up();
        }
        let item_bytes = field.map_or(0, FieldLayout::item_bytes);
        self.add(usize::from(item_bytes > 0), item_bytes);
        match field {
            Some(FieldLayout::Message { layout, .. }) => {
                self.open.push((layout, end));
                self.end_field();
            }
            Some(FieldLayout::Numbers) => self.expected = Expected::Packed(end),
            Some(FieldLayout::Name { .. }) => {
                let length = usize::try_from(length).unwrap_or(usize::MAX);
                self.footprint.longest_name = self.footprint.longest_name.max(length);
                self.expected = Expected::Skipped(end);
            }
            Some(FieldLayout::Texts) | None => self.expected = Expected::Skipped(end),
        }
    }

    fn end_field(&mut self) {
        while self.open.pop_if(|(_, end)| *end <= self.place).is_some() {}
        self.expected = if self.open.is_empty() { Expected::Header } else { Expected::Tag };
    }

    fn give_up(&mut self) {
        self.take_value();
        self.expected = Expected::Unreadable(self.open.first().map_or(self.place, |(_, end)| *end));
    }

    fn innermost_end(&self) -> u64 {
        self.open.last().map_or(self.place, |(_, end)| *end)
    }

    fn take_value(&mut self) -> u64 {
        self.value_bytes = 0;
        std::mem::take(&mut self.value)
    }

    fn add(&mut self, items: usize, item_bytes: usize) {
        self.footprint.items = self.footprint.items.saturating_add(items);
        self.footprint.list_bytes = self.footprint.list_bytes.saturating_add(items.saturating_mul(item_bytes));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;

    use proptest::prelude::*;
    use prost::Message;
    use prost_types::FileDescriptorSet;
    use roost_core::pb::FILE_DESCRIPTOR_SET;
    use roost_core::pb::common::KeyValuePair;
    use roost_core::pb::milvus::{AlterCollectionRequest, GetFlushStateRequest, ShowCollectionsRequest};

    use super::*;

    static LAYOUTS: LazyLock<Arc<Layouts>> =
        LazyLock::new(|| Arc::new(Layouts::new(&FileDescriptorSet::decode(FILE_DESCRIPTOR_SET).unwrap())));

    fn framed(message: &[u8]) -> Vec<u8> {
        [&[0][..], &u32::try_from(message.len()).unwrap().to_be_bytes(), message].concat()
    }

    fn footprint(name: &str, stream: &[u8], piece: usize) -> usize {
        let layout = LAYOUTS.id(&format!(".milvus.proto.milvus.{name}")).unwrap();
        let mut scan = FootprintScan::new(LAYOUTS.clone(), layout);
        stream.chunks(piece).map(|piece| scan.feed(piece)).max().unwrap_or(0)
    }

    #[allow(deprecated, reason = "clients may still send the field")]
    fn names(count: usize) -> Vec<u8> {
        framed(
            &ShowCollectionsRequest { collection_names: vec![String::new(); count], ..Default::default() }
                .encode_to_vec(),
        )
    }

    #[test]
    fn items_count_with_their_size_in_memory() {
        assert_eq!(footprint("ShowCollectionsRequest", &names(1000), 7), 1000 * size_of::<String>());
        let pairs = AlterCollectionRequest { properties: vec![KeyValuePair::default(); 1000], ..Default::default() };
        let pairs = framed(&pairs.encode_to_vec());
        assert_eq!(footprint("AlterCollectionRequest", &pairs, 7), 1000 * size_of::<KeyValuePair>());
        let ids = GetFlushStateRequest { segment_i_ds: (0..1000).collect(), ..Default::default() };
        assert_eq!(footprint("GetFlushStateRequest", &framed(&ids.encode_to_vec()), 7), 1000 * size_of::<i64>());
    }

    #[test]
    fn an_overlong_name_counts_for_each_item() {
        let with = |length: usize| {
            let (db_name, segment_i_ds) = ("d".repeat(length), (0..1000).collect());
            let request = GetFlushStateRequest { db_name, segment_i_ds, ..Default::default() };
            footprint("GetFlushStateRequest", &framed(&request.encode_to_vec()), 7)
        };
        assert_eq!(with(MAX_NAME_BYTES), with(0));
        assert_eq!(with(MAX_NAME_BYTES + 5000), with(0) + 1000 * 5000);
    }

    #[test]
    fn a_group_does_not_hide_the_items_behind_it() {
        let hidden = framed(&[&[0x7b, 0x7c], &names(1000)[5..]].concat());
        assert!(footprint("ShowCollectionsRequest", &hidden, 100) >= 1000 * size_of::<String>());
    }

    proptest! {
        #[test]
        fn no_message_changes_the_count_of_the_next(
            junk in prop::collection::vec(prop_oneof![any::<u8>(), Just(0x0a), Just(0x08), 0..4_u8], 0..700),
            piece in 1..2000_usize,
        ) {
            let stream = [framed(&junk), framed(&[]), names(10_000)].concat();
            prop_assert_eq!(footprint("ShowCollectionsRequest", &stream, piece), 10_000 * size_of::<String>());
        }
    }
}
