//! Refuses declarations of features that Roost lacks. Decoding drops the fields that Roost's protocol does not know,
//! and properties are stored unseen, so the client would believe in a feature that nothing enforces.

use std::sync::LazyLock;

use prost::Message;
use prost::encoding::key_len;
use prost_reflect::{DescriptorPool, DynamicMessage, ReflectMessage, UnknownField, Value};

use super::params;
use crate::error::{Rejection, inserted};
use crate::limits::Dialect;
use crate::pb::FILE_DESCRIPTOR_SET;
use crate::pb::common::KeyValuePair;
use crate::pb::schema::{CollectionSchema, FieldSchema};
use crate::state::param_key::{NAMESPACE_SHARDING, TTL_FIELD};

const EXTERNAL: &str = "external collections";
const NAMESPACES: &str = "namespaces";
const BACKFILL: &str = "backfill";

/// Fields that Milvus 3.0 has added: the message, the number, the name, and the feature. Others are refused by their
/// number.
const NEWER_FIELDS: [(&str, u32, &str, &str); 9] = [
    ("CollectionSchema", 11, "external_source", EXTERNAL),
    ("CollectionSchema", 12, "external_spec", EXTERNAL),
    ("CollectionSchema", 13, "do_physical_backfill", BACKFILL),
    ("FieldSchema", 17, "external_field", EXTERNAL),
    ("FieldSchema", 18, "type_schema", "nested types"),
    ("FieldSchema", 19, "element_nullable", "nullable elements"),
    ("StructArrayFieldSchema", 7, "external_field", EXTERNAL),
    ("ValueField", 9, "date_data", "the type Date"),
    ("ValueField", 10, "time_data", "the type Time"),
];
/// Types of fields and of functions that Milvus 3.0 has, by their numbers. Text needs Storage V3.
const DATA_TYPES: [(i32, &str); 5] = [(25, "TEXT"), (27, "Mol"), (28, "Date"), (29, "Time"), (30, "Decimal")];
const MOL_FINGERPRINT: i32 = 5;

/// A property that turns a feature on.
struct Feature {
    key: &'static str,
    name: &'static str,
    /// Whether a value leaves the feature off.
    is_off: fn(&str) -> bool,
}

const FEATURES: [Feature; 9] = [
    Feature { key: "rls.enabled", name: "row-level security", is_off: is_false },
    Feature { key: TTL_FIELD, name: "expiry by a field", is_off: str::is_empty },
    Feature { key: "namespace.enabled", name: NAMESPACES, is_off: is_false },
    Feature { key: NAMESPACE_SHARDING, name: NAMESPACES, is_off: is_false },
    Feature { key: "namespace.mode", name: NAMESPACES, is_off: |mode| mode == "partition_key" },
    Feature { key: "collection.external_source", name: EXTERNAL, is_off: str::is_empty },
    Feature { key: "collection.external_spec", name: EXTERNAL, is_off: str::is_empty },
    Feature { key: "cipher.enabled", name: "encryption", is_off: is_false },
    Feature { key: "cipher.key", name: "encryption", is_off: str::is_empty },
];

static PROTOCOL: LazyLock<Option<DescriptorPool>> = LazyLock::new(|| DescriptorPool::decode(FILE_DESCRIPTOR_SET).ok());

fn is_false(value: &str) -> bool {
    params::switch(&value.to_lowercase()) == Some(false)
}

/// Checks the properties that a request sets. Deleting them is always allowed.
pub(super) fn check_properties(pairs: &[KeyValuePair], dialect: Dialect) -> Result<(), Rejection> {
    let is_served = |pair: &&KeyValuePair| dialect.is_3() && pair.key == TTL_FIELD;
    for KeyValuePair { key, value } in pairs.iter().filter(|pair| !is_served(pair)) {
        if let Some(feature) = FEATURES.iter().find(|feature| feature.key == key && !(feature.is_off)(value)) {
            return Err(lacks(&format!("{} (property {key})", feature.name), dialect));
        }
    }
    Ok(())
}

/// Checks the parts of a schema that Roost's protocol knows, and that Roost does not implement.
pub(super) fn check_schema(schema: &CollectionSchema, dialect: Dialect) -> Result<(), Rejection> {
    if schema.enable_namespace {
        return Err(refusal(NAMESPACES, "enable_namespace", "CollectionSchema", dialect));
    }
    if !dialect.is_3() && schema.struct_array_fields.iter().any(|parent| parent.nullable) {
        return Err(lacks("nullable of StructArrayFieldSchema", dialect));
    }
    if dialect.is_3() && schema.functions.iter().any(|function| function.r#type == MOL_FINGERPRINT) {
        return Err(lacks("the function MolFingerprint", dialect));
    }
    let members = schema.struct_array_fields.iter().flat_map(|parent| &parent.fields);
    schema.fields.iter().chain(members).try_for_each(|field| check_type(field, dialect))?;
    check_properties(&schema.properties, dialect)
}

/// Checks the type of a field and of its elements. On nodes of 2.6, the rules of Milvus reject the same types.
pub(super) fn check_type(field: &FieldSchema, dialect: Dialect) -> Result<(), Rejection> {
    let newer = DATA_TYPES.iter().find(|(number, _)| [field.data_type, field.element_type].contains(number));
    match newer.filter(|_| dialect.is_3()) {
        Some((_, name)) => Err(lacks(&format!("the type {name} (field {})", inserted(&field.name)), dialect)),
        None => Ok(()),
    }
}

/// Refuses a request whose `part` would compute values for rows that exist. That needs Storage V3.
pub(super) fn backfill(part: &str) -> Rejection {
    lacks(&format!("{BACKFILL} ({part})"), Dialect::Milvus3)
}

/// Decodes a message of Milvus' package `schema`. Fails if a field is set that decoding would drop, at any depth.
pub(super) fn decoded<M: Message + Default>(bytes: &[u8], name: &str, dialect: Dialect) -> Result<M, Rejection> {
    let malformed = |error| Rejection::invalid(format!("the schema is not a {name}: {error}"));
    let known = M::decode(bytes).map_err(malformed)?;
    // Nothing was dropped if the same bytes come out again, as they do for most clients.
    if known.encode_to_vec() == bytes {
        return Ok(known);
    }
    let descriptor = PROTOCOL.as_ref().and_then(|all| all.get_message_by_name(&format!("milvus.proto.schema.{name}")));
    let descriptor = descriptor.ok_or_else(|| Rejection::Internal { detail: format!("no descriptor of {name}") })?;
    check_fields(&DynamicMessage::decode(descriptor, bytes).map_err(malformed)?, dialect)?;
    Ok(known)
}

fn check_fields(message: &DynamicMessage, dialect: Dialect) -> Result<(), Rejection> {
    if let Some(number) = message.unknown_fields().find(|field| is_set(field)).map(UnknownField::number) {
        let descriptor = message.descriptor();
        let newer = NEWER_FIELDS.iter().find(|(owner, own, ..)| *owner == descriptor.name() && *own == number);
        return Err(match newer {
            Some((owner, _, field, feature)) => refusal(feature, field, owner, dialect),
            None => lacks(&format!("field {number} of {}", descriptor.name()), dialect),
        });
    }
    for (_, value) in message.fields() {
        let values = value.as_list().unwrap_or(std::slice::from_ref(value));
        values.iter().filter_map(Value::as_message).try_for_each(|inner| check_fields(inner, dialect))?;
    }
    Ok(())
}

/// Some clients also send false, zero and empty texts, which mean that a field is not set.
fn is_set(field: &UnknownField) -> bool {
    let mut encoded = Vec::new();
    field.encode(&mut encoded);
    encoded.iter().skip(key_len(field.number())).any(|byte| *byte != 0)
}

fn refusal(feature: &str, field: &str, message: &str, dialect: Dialect) -> Rejection {
    match dialect.is_3() {
        true => lacks(&format!("{feature} ({field} of {message})"), dialect),
        false => lacks(&format!("{field} of {message}"), dialect),
    }
}

/// Clients of Milvus 3.0 know code 10 for what a server lacks.
fn lacks(what: &str, dialect: Dialect) -> Rejection {
    let detail = format!("Roost does not support {what}");
    if dialect.is_3() { Rejection::Unimplemented { detail } } else { Rejection::NotSupported { detail } }
}
