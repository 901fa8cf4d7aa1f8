//! Finds unknown fields in an encoded protobuf message, which decoding would skip silently.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use prost::encoding::{WireType, decode_key, decode_varint};
use prost_reflect::{DescriptorPool, MessageDescriptor};
use roost_state_machine::pb::FILE_DESCRIPTOR_SET;

use crate::Result;

/// The recursion limit of the protobuf decoder.
const MAX_DEPTH: usize = 100;

/// The cached fields of one message type. A lookup here is several times faster than in the descriptor.
struct Layout {
    name: String,
    /// Maps each field number to the index of its layout, or to `None` if the field is not a message.
    fields: BTreeMap<u32, Option<usize>>,
}

pub(super) struct Layouts {
    pool: DescriptorPool,
    layouts: Vec<Layout>,
    by_name: BTreeMap<String, usize>,
}

impl Layouts {
    pub fn new() -> Result<Self> {
        let pool = DescriptorPool::decode(FILE_DESCRIPTOR_SET).map_err(io::Error::other)?;
        Ok(Layouts { pool, layouts: Vec::new(), by_name: BTreeMap::new() })
    }

    /// Returns lines such as `field 31 of milvus.proto.data.SegmentInfo`. Ignores corruption, which the import reports.
    pub fn unknown_fields(&mut self, name: &str, value: &[u8]) -> Result<BTreeSet<String>> {
        let index = match self.by_name.get(name) {
            Some(index) => *index,
            None => {
                let message = self.pool.get_message_by_name(name);
                self.add(&message.ok_or_else(|| io::Error::other(format!("the message {name} is not defined")))?)
            }
        };
        let mut unknown = BTreeSet::new();
        self.walk(index, value, MAX_DEPTH, &mut unknown);
        Ok(unknown)
    }

    /// Caches the message's layout and returns its index.
    fn add(&mut self, message: &MessageDescriptor) -> usize {
        let name = message.full_name().to_owned();
        if let Some(index) = self.by_name.get(&name) {
            return *index;
        }
        // A message type may be recursive, so register it before its fields.
        let index = self.layouts.len();
        self.by_name.insert(name.clone(), index);
        self.layouts.push(Layout { name, fields: BTreeMap::new() });
        for field in message.fields() {
            let inner = field.kind().as_message().map(|inner| self.add(inner));
            if let Some(layout) = self.layouts.get_mut(index) {
                layout.fields.insert(field.number(), inner);
            }
        }
        index
    }

    /// Returns `None` if the value is corrupt.
    fn walk(&self, index: usize, mut value: &[u8], depth: usize, unknown: &mut BTreeSet<String>) -> Option<()> {
        let layout = self.layouts.get(index)?;
        while !value.is_empty() {
            let (number, content) = next_field(&mut value)?;
            match layout.fields.get(&number) {
                Some(Some(inner)) => self.walk(*inner, content, depth.checked_sub(1)?, unknown)?,
                Some(None) => {}
                None => _ = unknown.insert(format!("field {number} of {}", layout.name)),
            }
        }
        Some(())
    }
}

/// Consumes the first field of `value`. Returns its number and its payload, which is empty for a varint.
fn next_field<'v>(value: &mut &'v [u8]) -> Option<(u32, &'v [u8])> {
    let (number, wire_type) = decode_key(value).ok()?;
    let length = match wire_type {
        WireType::Varint => decode_varint(value).map(|_| 0).ok()?,
        WireType::LengthDelimited => usize::try_from(decode_varint(value).ok()?).ok()?,
        WireType::ThirtyTwoBit => 4,
        WireType::SixtyFourBit => 8,
        WireType::StartGroup | WireType::EndGroup => return None,
    };
    Some((number, value.split_off(..length)?))
}
