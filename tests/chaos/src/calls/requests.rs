//! Draws the bytes of requests from their descriptors: mostly plausible ones, so that they get past the first checks,
//! and some that are huge, deep or damaged.

use prost::encoding::{WireType, encode_key, encode_varint};
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

const DEPTH_MAX: usize = 6;
/// Just below the largest message that a node takes.
const HUGE_BYTES: usize = 15 << 20;

/// An item of a list that takes the most memory for its length, once it is parsed.
const COSTLY_JSON: &str = "{\"a\":0},";

/// Few names, so that calls meet the objects of earlier ones.
const NAMES: &[&str] = &["a", "a", "a", "b", "c", "id", "vector", "default", "_default", "", "*"];
const KEYS: &[&str] = &[
    "dim",
    "max_length",
    "max_capacity",
    "index_type",
    "metric_type",
    "params",
    "nlist",
    "M",
    "token",
    "json_path",
    "mmap.enabled",
    "collection.ttl.seconds",
    "collection.replica.number",
    "analyzer_params",
    "timezone",
    "database.max.collections",
    "partitionkey.isolation",
    "enable_analyzer",
    "dynamicfield.enabled",
];
/// No text names another machine.
const TEXTS: &[&str] = &[
    "0",
    "8",
    "-1",
    "1e999",
    "NaN",
    "9223372036854775808",
    "true",
    "HNSW",
    "IVF_FLAT",
    "L2",
    "Collection",
    "Global",
    "Search",
    "{}",
    "[",
    "{\"nlist\":\"x\",\"token\":[[]]}",
    "{\"metric_type\":\"system_info\"}",
    "(sec",
    "ret)",
    "é🙂\0",
    "\x1b[2J\n",
    "%s{}",
    "../..",
    "a[\"b\"]",
    "http://u:p@127.0.0.1:1/?k",
    "TWlsdnVz",
];
const NUMBERS: &[u64] =
    &[0, 1, 1, 2, 3, 5, 21, 23, 100, 101, 65_536, i32::MAX as u64, i64::MAX as u64, 1 << 63, u64::MAX];

pub fn draw(dice: &mut StdRng, request: &MessageDescriptor) -> Vec<u8> {
    let mut drawing = Drawing { huge_left: usize::from(dice.random_ratio(1, 40)), dice };
    let mut bytes = drawing.message(request, 0);
    if !bytes.is_empty() && dice.random_ratio(1, 10) {
        let place = dice.random_range(0..bytes.len());
        if dice.random() { bytes[place] = dice.random() } else { bytes.truncate(place) }
    }
    bytes
}

struct Drawing<'d> {
    dice: &'d mut StdRng,
    huge_left: usize,
}

impl Drawing<'_> {
    fn message(&mut self, message: &MessageDescriptor, depth: usize) -> Vec<u8> {
        let mut bytes = Vec::new();
        for field in message.fields().filter(|_| depth < DEPTH_MAX) {
            let is_name = field.name().ends_with("name") && field.name() != "db_name";
            let count = match field.is_list() || field.is_map() {
                true => self.dice.random_range(0..3),
                false => usize::from(self.dice.random_ratio(if is_name { 9 } else { 4 }, 10)),
            };
            for _ in 0..count {
                bytes.extend(self.field(&field, depth));
            }
            // A field that is no list may be repeated too.
            if (field.is_list() || is_name) && self.is_huge() {
                let item = if self.dice.random() { self.field(&field, DEPTH_MAX) } else { delimited(&field, &[]) };
                bytes.extend(item.repeat(self.huge_bytes() / item.len()));
            }
        }
        bytes
    }

    fn is_huge(&mut self) -> bool {
        let is_huge = self.huge_left > 0 && self.dice.random_ratio(1, 3);
        self.huge_left -= usize::from(is_huge);
        is_huge
    }

    fn huge_bytes(&mut self) -> usize {
        HUGE_BYTES >> self.dice.random_range(0..10)
    }

    fn field(&mut self, field: &FieldDescriptor, depth: usize) -> Vec<u8> {
        let mut bytes = Vec::new();
        let (wire_type, width) = match field.kind() {
            Kind::Message(inner) => return delimited(field, &self.message(&inner, depth + 1)),
            Kind::Bytes if field.name() == "schema" => return delimited(field, &self.schema(field, depth)),
            Kind::String | Kind::Bytes => return delimited(field, self.text(field).as_bytes()),
            Kind::Float | Kind::Fixed32 | Kind::Sfixed32 => (WireType::ThirtyTwoBit, 4),
            Kind::Double | Kind::Fixed64 | Kind::Sfixed64 => (WireType::SixtyFourBit, 8),
            _ => (WireType::Varint, 0),
        };
        encode_key(field.number(), wire_type, &mut bytes);
        let number = NUMBERS.choose(self.dice).copied().unwrap_or(0);
        if width == 0 {
            encode_varint(number, &mut bytes)
        } else {
            bytes.extend(&number.to_le_bytes()[..width])
        }
        bytes
    }

    /// Some requests carry an encoded schema.
    fn schema(&mut self, field: &FieldDescriptor, depth: usize) -> Vec<u8> {
        let kind = if field.parent_message().name().contains("Field") { "FieldSchema" } else { "CollectionSchema" };
        let schema = field.parent_pool().get_message_by_name(&format!("milvus.proto.schema.{kind}"));
        schema.map(|schema| self.message(&schema, depth + 1)).unwrap_or_default()
    }

    fn text(&mut self, field: &FieldDescriptor) -> String {
        let usual = match field.name() {
            "key" => KEYS,
            name if name.contains("name") => NAMES,
            _ => TEXTS,
        };
        let pool = if self.dice.random_ratio(1, 10) { TEXTS } else { usual };
        let text = pool.choose(self.dice).copied().unwrap_or_default();
        if !self.is_huge() {
            return text.to_owned();
        }
        match self.dice.random() {
            true => text.repeat(self.huge_bytes() / text.len().max(1)),
            false => format!("{{\"a\":[{}0]}}", COSTLY_JSON.repeat(self.huge_bytes() / COSTLY_JSON.len())),
        }
    }
}

fn delimited(field: &FieldDescriptor, content: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_key(field.number(), WireType::LengthDelimited, &mut bytes);
    encode_varint(content.len() as u64, &mut bytes);
    bytes.extend_from_slice(content);
    bytes
}
