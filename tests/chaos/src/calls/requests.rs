//! Generates random encoded requests from protobuf descriptors. Most are plausible, so that they pass the initial
//! validation; some are huge, deeply nested or corrupt.

use prost::encoding::{WireType, encode_key, encode_varint};
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

const DEPTH_MAX: usize = 6;
/// Just below the maximum message size that a node accepts.
const HUGE_BYTES: usize = 15 << 20;

/// The JSON array element that uses the most memory per input byte once parsed.
const COSTLY_JSON: &str = "{\"a\":0},";

/// A small set, so that requests hit objects created by earlier requests.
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
/// None of these strings refers to a remote host.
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

pub fn generate(rng: &mut StdRng, request: &MessageDescriptor) -> Vec<u8> {
    let mut generator = Generator { huge_budget: usize::from(rng.random_ratio(1, 40)), rng };
    let mut bytes = generator.message(request, 0);
    if !bytes.is_empty() && rng.random_ratio(1, 10) {
        let index = rng.random_range(0..bytes.len());
        if rng.random() { bytes[index] = rng.random() } else { bytes.truncate(index) }
    }
    bytes
}

struct Generator<'d> {
    rng: &'d mut StdRng,
    huge_budget: usize,
}

impl Generator<'_> {
    fn message(&mut self, message: &MessageDescriptor, depth: usize) -> Vec<u8> {
        let mut bytes = Vec::new();
        for field in message.fields().filter(|_| depth < DEPTH_MAX) {
            let is_name = field.name().ends_with("name") && field.name() != "db_name";
            let count = if field.is_list() || field.is_map() {
                self.rng.random_range(0..3)
            } else {
                usize::from(self.rng.random_ratio(if is_name { 9 } else { 4 }, 10))
            };
            for _ in 0..count {
                bytes.extend(self.field(&field, depth));
            }
            // The wire format allows a singular field to repeat too.
            if (field.is_list() || is_name) && self.choose_huge() {
                let item =
                    if self.rng.random() { self.field(&field, DEPTH_MAX) } else { encode_delimited(&field, &[]) };
                bytes.extend(item.repeat(self.huge_bytes() / item.len()));
            }
        }
        bytes
    }

    fn choose_huge(&mut self) -> bool {
        let is_huge = self.huge_budget > 0 && self.rng.random_ratio(1, 3);
        self.huge_budget -= usize::from(is_huge);
        is_huge
    }

    fn huge_bytes(&mut self) -> usize {
        HUGE_BYTES >> self.rng.random_range(0..10)
    }

    fn field(&mut self, field: &FieldDescriptor, depth: usize) -> Vec<u8> {
        let mut bytes = Vec::new();
        let (wire_type, width) = match field.kind() {
            Kind::Message(inner) => return encode_delimited(field, &self.message(&inner, depth + 1)),
            Kind::Bytes if field.name() == "schema" => return encode_delimited(field, &self.schema(field, depth)),
            Kind::String | Kind::Bytes => return encode_delimited(field, self.text(field).as_bytes()),
            Kind::Float | Kind::Fixed32 | Kind::Sfixed32 => (WireType::ThirtyTwoBit, 4),
            Kind::Double | Kind::Fixed64 | Kind::Sfixed64 => (WireType::SixtyFourBit, 8),
            _ => (WireType::Varint, 0),
        };
        encode_key(field.number(), wire_type, &mut bytes);
        let number = NUMBERS.choose(self.rng).copied().unwrap_or(0);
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
        let candidates = match field.name() {
            "key" => KEYS,
            name if name.contains("name") => NAMES,
            _ => TEXTS,
        };
        let pool = if self.rng.random_ratio(1, 10) { TEXTS } else { candidates };
        let text = pool.choose(self.rng).copied().unwrap_or_default();
        if !self.choose_huge() {
            return text.to_owned();
        }
        if self.rng.random() {
            text.repeat(self.huge_bytes() / text.len().max(1))
        } else {
            format!("{{\"a\":[{}0]}}", COSTLY_JSON.repeat(self.huge_bytes() / COSTLY_JSON.len()))
        }
    }
}

fn encode_delimited(field: &FieldDescriptor, content: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_key(field.number(), WireType::LengthDelimited, &mut bytes);
    encode_varint(content.len() as u64, &mut bytes);
    bytes.extend_from_slice(content);
    bytes
}
