//! Finds the fields of an encoded message that its definition lacks, which decoding would skip in silence.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use prost::encoding::{WireType, decode_key, decode_varint};
use prost_reflect::{DescriptorPool, MessageDescriptor};
use roost_core::pb::FILE_DESCRIPTOR_SET;

use crate::Result;

/// Decoding refuses deeper messages.
const MAX_DEPTH: usize = 100;

/// The fields of one message. This is several times as fast as asking its descriptor.
struct Layout {
    name: String,
    /// For each number, the place of the layout if the field is a message.
    fields: BTreeMap<u32, Option<usize>>,
}

pub(super) struct Layouts {
    pool: DescriptorPool,
    layouts: Vec<Layout>,
    places: BTreeMap<String, usize>,
}

impl Layouts {
    pub fn new() -> Result<Self> {
        let pool = DescriptorPool::decode(FILE_DESCRIPTOR_SET).map_err(io::Error::other)?;
        Ok(Layouts { pool, layouts: Vec::new(), places: BTreeMap::new() })
    }

    /// Returns texts such as `field 31 of milvus.proto.data.SegmentInfo`. A damaged value is left to its subject.
    pub fn unknown_fields(&mut self, name: &str, value: &[u8]) -> Result<BTreeSet<String>> {
        let place = match self.places.get(name) {
            Some(place) => *place,
            None => {
                let message = self.pool.get_message_by_name(name);
                self.add(&message.ok_or_else(|| io::Error::other(format!("the message {name} is not defined")))?)
            }
        };
        let mut unknown = BTreeSet::new();
        self.walk(place, value, MAX_DEPTH, &mut unknown);
        Ok(unknown)
    }

    /// Returns the place of the message's layout.
    fn add(&mut self, message: &MessageDescriptor) -> usize {
        let name = message.full_name().to_owned();
        if let Some(place) = self.places.get(&name) {
            return *place;
        }
        // A message may contain itself, so it gets its place before its fields do.
        let place = self.layouts.len();
        self.places.insert(name.clone(), place);
        self.layouts.push(Layout { name, fields: BTreeMap::new() });
        for field in message.fields() {
            let inner = field.kind().as_message().map(|inner| self.add(inner));
            if let Some(layout) = self.layouts.get_mut(place) {
                layout.fields.insert(field.number(), inner);
            }
        }
        place
    }

    /// Returns `None` where the value is damaged.
    fn walk(&self, place: usize, mut value: &[u8], depth: usize, unknown: &mut BTreeSet<String>) -> Option<()> {
        let layout = self.layouts.get(place)?;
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

/// Takes the first field off `value`, and returns its number and its bytes, which are none for a varint.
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
