//! An incremental scanner over gRPC frames and protobuf fields that estimates each message's decoded size.

use std::sync::Arc;

use roost_state_machine::limits::MAX_NAME_BYTES;

use super::layouts::{FieldLayout, LayoutId, MessageLayouts, SCALAR_BYTES};

const GRPC_HEADER_BYTES: u32 = 5;
/// Messages up to this size are skipped. They are the common case and cannot decode to much.
const UNSCANNED_BYTES_MAX: u64 = 512;
/// Estimated memory per byte once the scanner cannot parse a message. The decoder may get further before it fails.
const UNREADABLE_FACTOR: usize = 256;
/// prost's recursion limit.
const DEPTH_MAX: usize = 100;
const VARINT_BYTES_MAX: u32 = 10;
// Protobuf wire types.
const VARINT: u64 = 0;
const FIXED64: u64 = 1;
const LENGTH_DELIMITED: u64 = 2;
const FIXED32: u64 = 5;

/// What the scanner expects next.
#[derive(Clone, Copy, Debug)]
enum ScanState {
    Header,
    Tag,
    Varint,
    Length(Option<FieldLayout>),
    /// These three states last until the given stream offset.
    Skipped(u64),
    Packed(u64),
    Unreadable(u64),
}

/// Estimates the memory of the lists in each message of a request.
pub(super) struct FootprintScan {
    layouts: Arc<MessageLayouts>,
    request: LayoutId,
    offset: u64,
    state: ScanState,
    /// The partially read header or varint, and how many of its bytes have been read.
    value: u64,
    value_bytes: u32,
    /// The enclosing messages and their end offsets, outermost first.
    stack: Vec<(LayoutId, u64)>,
    footprint: Footprint,
}

/// The running totals of one message.
#[derive(Clone, Copy, Default)]
struct Footprint {
    list_bytes: usize,
    items: usize,
    longest_name: usize,
}

impl Footprint {
    /// An overlong name counts once per item, because a handler may clone it that often before rejecting it.
    fn bytes(self) -> usize {
        let copies = self.longest_name.saturating_sub(MAX_NAME_BYTES).saturating_mul(self.items);
        self.list_bytes.saturating_add(copies)
    }
}

impl FootprintScan {
    pub fn new(layouts: Arc<MessageLayouts>, request: LayoutId) -> Self {
        let state = ScanState::Header;
        let footprint = Footprint::default();
        FootprintScan { layouts, request, offset: 0, state, value: 0, value_bytes: 0, stack: Vec::new(), footprint }
    }

    /// Scans the next chunk, and returns the largest size estimate among the messages that it overlaps.
    pub fn feed(&mut self, mut data: &[u8]) -> usize {
        let mut largest = 0;
        while !data.is_empty() {
            let consumed = self.consume(data);
            data = data.get(consumed..).unwrap_or_default();
            largest = self.footprint.bytes().max(largest);
        }
        largest
    }

    /// Returns the number of bytes consumed.
    fn consume(&mut self, data: &[u8]) -> usize {
        let (ScanState::Skipped(end) | ScanState::Packed(end) | ScanState::Unreadable(end)) = self.state else {
            self.offset += 1;
            data.first().inspect(|byte| self.consume_byte(**byte));
            return 1;
        };
        let remaining = usize::try_from(end.saturating_sub(self.offset)).unwrap_or(usize::MAX);
        let run = data.get(..remaining).unwrap_or(data);
        match self.state {
            ScanState::Packed(_) => self.add(run.iter().filter(|byte| **byte < 0x80).count(), SCALAR_BYTES),
            ScanState::Unreadable(_) => self.add(run.len(), UNREADABLE_FACTOR),
            _ => {}
        }
        self.offset += run.len() as u64;
        if self.offset >= end {
            self.end_field();
        }
        run.len()
    }

    fn consume_byte(&mut self, byte: u8) {
        if matches!(self.state, ScanState::Header) {
            return self.consume_header(byte);
        }
        self.value |= u64::from(byte & 0x7f).checked_shl(7 * self.value_bytes).unwrap_or(0);
        self.value_bytes += 1;
        if byte < 0x80 {
            let value = self.take_value();
            match self.state {
                ScanState::Tag => self.begin_field(value),
                ScanState::Length(field) => self.begin_content(field, value),
                _ => return self.end_field(),
            }
        }
        let is_mid_field = matches!(self.state, ScanState::Varint | ScanState::Length(_)) || self.value_bytes > 0;
        if is_mid_field && (self.value_bytes >= VARINT_BYTES_MAX || self.offset >= self.innermost_end()) {
            self.mark_unreadable();
        }
    }

    fn consume_header(&mut self, byte: u8) {
        self.value = self.value << 8 | u64::from(byte);
        self.value_bytes += 1;
        if self.value_bytes < GRPC_HEADER_BYTES {
            return;
        }
        let length = self.take_value() & u64::from(u32::MAX);
        let end = self.offset + length;
        self.footprint = Footprint::default();
        if length <= UNSCANNED_BYTES_MAX {
            self.state = ScanState::Skipped(end);
        } else {
            self.stack.push((self.request, end));
            self.state = ScanState::Tag;
        }
    }

    fn begin_field(&mut self, tag: u64) {
        let field = self.stack.last().and_then(|(message, _)| self.layouts.field(*message, tag >> 3));
        match tag & 7 {
            VARINT => {
                self.add(usize::from(matches!(field, Some(FieldLayout::Varints))), SCALAR_BYTES);
                self.state = ScanState::Varint;
            }
            FIXED64 => self.begin_content(None, 8),
            LENGTH_DELIMITED => self.state = ScanState::Length(field),
            FIXED32 => self.begin_content(None, 4),
            _ => self.mark_unreadable(),
        }
    }

    fn begin_content(&mut self, field: Option<FieldLayout>, length: u64) {
        let end = self.offset.saturating_add(length);
        if end > self.innermost_end() || self.stack.len() > DEPTH_MAX {
            return self.mark_unreadable();
        }
        let item_bytes = field.map_or(0, FieldLayout::item_bytes);
        self.add(usize::from(item_bytes > 0), item_bytes);
        match field {
            Some(FieldLayout::Message { layout, .. }) => {
                self.stack.push((layout, end));
                self.end_field();
            }
            Some(FieldLayout::Varints) => self.state = ScanState::Packed(end),
            Some(FieldLayout::Name { .. }) => {
                let length = usize::try_from(length).unwrap_or(usize::MAX);
                self.footprint.longest_name = self.footprint.longest_name.max(length);
                self.state = ScanState::Skipped(end);
            }
            Some(FieldLayout::Strings) | None => self.state = ScanState::Skipped(end),
        }
    }

    fn end_field(&mut self) {
        while self.stack.pop_if(|(_, end)| *end <= self.offset).is_some() {}
        self.state = if self.stack.is_empty() { ScanState::Header } else { ScanState::Tag };
    }

    fn mark_unreadable(&mut self) {
        self.take_value();
        self.state = ScanState::Unreadable(self.stack.first().map_or(self.offset, |(_, end)| *end));
    }

    fn innermost_end(&self) -> u64 {
        self.stack.last().map_or(self.offset, |(_, end)| *end)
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
    use roost_state_machine::pb::FILE_DESCRIPTOR_SET;
    use roost_state_machine::pb::common::KeyValuePair;
    use roost_state_machine::pb::milvus::{AlterCollectionRequest, GetFlushStateRequest, ShowCollectionsRequest};

    use super::*;

    static LAYOUTS: LazyLock<Arc<MessageLayouts>> =
        LazyLock::new(|| Arc::new(MessageLayouts::new(&FileDescriptorSet::decode(FILE_DESCRIPTOR_SET).unwrap())));

    fn frame(message: &[u8]) -> Vec<u8> {
        [&[0][..], &u32::try_from(message.len()).unwrap().to_be_bytes(), message].concat()
    }

    fn footprint(name: &str, stream: &[u8], chunk: usize) -> usize {
        let layout = LAYOUTS.id(&format!(".milvus.proto.milvus.{name}")).unwrap();
        let mut scan = FootprintScan::new(LAYOUTS.clone(), layout);
        stream.chunks(chunk).map(|chunk| scan.feed(chunk)).max().unwrap_or(0)
    }

    #[allow(deprecated, reason = "clients may still send the field")]
    fn names(count: usize) -> Vec<u8> {
        frame(
            &ShowCollectionsRequest { collection_names: vec![String::new(); count], ..Default::default() }
                .encode_to_vec(),
        )
    }

    #[test]
    fn items_count_with_their_size_in_memory() {
        assert_eq!(footprint("ShowCollectionsRequest", &names(1000), 7), 1000 * size_of::<String>());
        let pairs = AlterCollectionRequest { properties: vec![KeyValuePair::default(); 1000], ..Default::default() };
        let pairs = frame(&pairs.encode_to_vec());
        assert_eq!(footprint("AlterCollectionRequest", &pairs, 7), 1000 * size_of::<KeyValuePair>());
        let ids = GetFlushStateRequest { segment_i_ds: (0..1000).collect(), ..Default::default() };
        assert_eq!(footprint("GetFlushStateRequest", &frame(&ids.encode_to_vec()), 7), 1000 * size_of::<i64>());
    }

    #[test]
    fn an_overlong_name_counts_for_each_item() {
        let with = |length: usize| {
            let db_name = "d".repeat(length);
            let segment_i_ds = (0..1000).collect();
            let request = GetFlushStateRequest { db_name, segment_i_ds, ..Default::default() };
            footprint("GetFlushStateRequest", &frame(&request.encode_to_vec()), 7)
        };
        assert_eq!(with(MAX_NAME_BYTES), with(0));
        assert_eq!(with(MAX_NAME_BYTES + 5000), with(0) + 1000 * 5000);
    }

    #[test]
    fn a_group_does_not_hide_the_items_behind_it() {
        let hidden = frame(&[&[0x7b, 0x7c], &names(1000)[5..]].concat());
        assert!(footprint("ShowCollectionsRequest", &hidden, 100) >= 1000 * size_of::<String>());
    }

    proptest! {
        #[test]
        fn no_message_changes_the_count_of_the_next(
            junk in prop::collection::vec(prop_oneof![any::<u8>(), Just(0x0a), Just(0x08), 0..4_u8], 0..700),
            chunk in 1..2000_usize,
        ) {
            let stream = [frame(&junk), frame(&[]), names(10_000)].concat();
            prop_assert_eq!(footprint("ShowCollectionsRequest", &stream, chunk), 10_000 * size_of::<String>());
        }
    }
}
