//! Renders an encoded request as JSON for the audit log, using the compiled protobuf descriptors.
//!
//! A full decode could take a hundred times the request's size, so it is avoided. Only lists and strings are truncated,
//! so a caller cannot hide one argument by inflating another.

use std::collections::{BTreeMap, HashMap};

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorSet};
use serde_json::{Map, Value, json};

/// Messages that are nested deeper are left empty.
const DEPTH_MAX: usize = 8;
/// Maximum total number of list items in the output.
const ITEMS_MAX: usize = 512;
/// The header of Milvus' requests, which says nothing about the change.
const HEADER_TYPE: &str = ".milvus.proto.common.MsgBase";

struct Field {
    number: u32,
    name: String,
    kind: Type,
    type_name: String,
    is_list: bool,
}

#[derive(Default)]
pub struct RequestSchemas {
    /// The request type name for each method path.
    requests: HashMap<String, String>,
    messages: HashMap<String, Vec<Field>>,
    enums: HashMap<String, HashMap<i64, String>>,
}

impl RequestSchemas {
    pub fn new(set: &FileDescriptorSet) -> Self {
        let mut types = RequestSchemas::default();
        for file in &set.file {
            types.add(&format!(".{}", file.package()), &file.message_type, &file.enum_type);
            for service in &file.service {
                for method in &service.method {
                    let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                    types.requests.insert(path, method.input_type().to_owned());
                }
            }
        }
        types
    }

    fn add(&mut self, scope: &str, messages: &[DescriptorProto], enums: &[EnumDescriptorProto]) {
        for descriptor in enums {
            let names = descriptor.value.iter().map(|value| (i64::from(value.number()), value.name().to_owned()));
            self.enums.insert(format!("{scope}.{}", descriptor.name()), names.collect());
        }
        for message in messages {
            let fields = message.field.iter().filter(|field| field.type_name() != HEADER_TYPE).map(|field| Field {
                number: field.number().cast_unsigned(),
                name: field.name().to_owned(),
                kind: field.r#type(),
                type_name: field.type_name().to_owned(),
                is_list: field.label() == Label::Repeated,
            });
            let name = format!("{scope}.{}", message.name());
            self.add(&name, &message.nested_type, &message.enum_type);
            self.messages.insert(name, fields.collect());
        }
    }

    /// Returns the fields of a request to `path`, with at most `list_limit` items per list. For a malformed request,
    /// which its service rejects, it returns the fields before the error.
    pub fn arguments(&self, path: &str, message: &[u8], list_limit: usize) -> Value {
        let mut object = Map::new();
        if let Some(request) = self.requests.get(path) {
            JsonDecoder { types: self, list_limit, items_left: ITEMS_MAX }.merge(request, message, &mut object, 0);
        }
        Value::Object(object)
    }

    fn integer_to_json(&self, field: &Field, raw: u64) -> Value {
        // Decoders keep the low half of a 32-bit field.
        let low = raw as u32;
        match field.kind {
            Type::Bool => (raw != 0).into(),
            Type::Int32 => low.cast_signed().into(),
            Type::Uint32 => low.into(),
            Type::Int64 => raw.cast_signed().into(),
            Type::Enum => {
                let number = i64::from(low.cast_signed());
                let name = self.enums.get(&field.type_name).and_then(|names| names.get(&number));
                name.map_or(number.into(), |name| name.as_str().into())
            }
            _ => raw.into(),
        }
    }
}

#[derive(Clone, Copy)]
enum WireValue<'m> {
    Integer(u64),
    Bytes(&'m [u8]),
}

struct JsonDecoder<'t> {
    types: &'t RequestSchemas,
    list_limit: usize,
    items_left: usize,
}

impl JsonDecoder<'_> {
    /// Merges duplicate fields as protobuf does, so that the audit log shows what the service executes.
    fn merge(&mut self, type_name: &str, mut message: &[u8], object: &mut Map<String, Value>, depth: usize) {
        let types = self.types;
        let Some(fields) = types.messages.get(type_name).filter(|_| depth < DEPTH_MAX) else { return };
        let mut omitted = BTreeMap::<&str, u64>::new();
        while let Some((number, raw)) = next_field(&mut message) {
            let (Some(field), Some(raw)) = (fields.iter().find(|field| field.number == number), raw) else { continue };
            for raw in unpack(field, raw) {
                if !self.put(field, raw, object, depth) {
                    *omitted.entry(&field.name).or_default() += 1;
                }
            }
        }
        for (name, count) in omitted {
            let total = object.entry(format!("{name}_omitted")).or_insert(Value::Null);
            *total = (total.as_u64().unwrap_or(0) + count).into();
        }
        // An enum's default value, such as Grant, is omitted on the wire.
        for field in fields.iter().filter(|field| field.kind == Type::Enum && !field.is_list) {
            object.entry(field.name.as_str()).or_insert_with(|| types.integer_to_json(field, 0));
        }
    }

    /// Returns false if the value is dropped because its list is full.
    fn put(&mut self, field: &Field, raw: WireValue<'_>, object: &mut Map<String, Value>, depth: usize) -> bool {
        let length = object.get(&field.name).and_then(Value::as_array).map_or(0, Vec::len);
        if field.is_list && (length >= self.list_limit || self.items_left == 0) {
            return false;
        }
        let slot = object.entry(field.name.as_str()).or_insert(if field.is_list { json!([]) } else { Value::Null });
        match slot {
            Value::Array(items) => {
                self.items_left -= 1;
                items.push(self.decode_value(field, raw, Value::Null, depth));
            }
            single => *single = self.decode_value(field, raw, single.take(), depth),
        }
        true
    }

    fn decode_value(&mut self, field: &Field, raw: WireValue<'_>, previous: Value, depth: usize) -> Value {
        match (field.kind, raw) {
            (Type::Double, WireValue::Integer(bits)) => f64::from_bits(bits).into(),
            (Type::Float, WireValue::Integer(bits)) => f32::from_bits(bits as u32).into(),
            (_, WireValue::Integer(raw)) => self.types.integer_to_json(field, raw),
            (Type::String, WireValue::Bytes(text)) => String::from_utf8_lossy(text).into(),
            (Type::Message, WireValue::Bytes(message)) => {
                let mut object = if let Value::Object(object) = previous { object } else { Map::new() };
                self.merge(&field.type_name, message, &mut object, depth + 1);
                Value::Object(object)
            }
            (_, WireValue::Bytes(bytes)) => format!("({} bytes)", bytes.len()).into(),
        }
    }
}

/// Returns the next field's number and value, or `None` at the end or on malformed input. A group has no value.
fn next_field<'m>(message: &mut &'m [u8]) -> Option<(u32, Option<WireValue<'m>>)> {
    let (number, wire_type) = decode_key(message).ok()?;
    let raw = match wire_type {
        WireType::Varint => WireValue::Integer(decode_varint(message).ok()?),
        WireType::ThirtyTwoBit => WireValue::Integer(u32::from_le_bytes(take(message, 4)?.try_into().ok()?).into()),
        WireType::SixtyFourBit => WireValue::Integer(u64::from_le_bytes(take(message, 8)?.try_into().ok()?)),
        WireType::LengthDelimited => {
            let length = usize::try_from(decode_varint(message).ok()?).ok()?;
            WireValue::Bytes(take(message, length)?)
        }
        WireType::StartGroup | WireType::EndGroup => {
            skip_field(wire_type, number, message, DecodeContext::default()).ok()?;
            return Some((number, None));
        }
    };
    Some((number, Some(raw)))
}

fn take<'m>(message: &mut &'m [u8], length: usize) -> Option<&'m [u8]> {
    let (taken, rest) = message.split_at_checked(length)?;
    *message = rest;
    Some(taken)
}

/// Returns the items of a packed list of integers, or else the value itself.
fn unpack<'m>(field: &Field, raw: WireValue<'m>) -> impl Iterator<Item = WireValue<'m>> + use<'m> {
    let is_integer = matches!(field.kind, Type::Int32 | Type::Int64 | Type::Uint32 | Type::Uint64 | Type::Enum);
    let (single, mut packed) = match raw {
        WireValue::Bytes(packed) if field.is_list && is_integer => (None, packed),
        _ => (Some(raw), &[][..]),
    };
    let items = std::iter::from_fn(move || if packed.is_empty() { None } else { decode_varint(&mut packed).ok() });
    single.into_iter().chain(items.map(WireValue::Integer))
}
