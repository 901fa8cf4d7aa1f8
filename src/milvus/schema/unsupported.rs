//! Rejects requests for features that Roost does not support. Decoding drops unknown protobuf fields, and properties
//! are stored unchecked, so a client could otherwise rely on a feature that nothing enforces.

use std::sync::LazyLock;

use prost::Message;
use prost::encoding::key_len;
use prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor, ReflectMessage, UnknownField, Value};
use roost_state_machine::error::{Rejection, trim_for_error};
use roost_state_machine::limits::MilvusDialect;
use roost_state_machine::pb::FILE_DESCRIPTOR_SET;
use roost_state_machine::pb::common::KeyValuePair;
use roost_state_machine::pb::schema::{CollectionSchema, FieldSchema};
use roost_state_machine::state::catalog::param_key::{NAMESPACE_SHARDING, TTL_FIELD};

use super::params;

const PACKAGE: &str = "milvus.proto.schema";
/// `do_physical_backfill`. In a stored schema it only says how an earlier change was requested.
const BACKFILL_REQUESTED: (&str, u32) = ("CollectionSchema", 13);

const EXTERNAL: &str = "external collections";
const NAMESPACES: &str = "namespaces";
const BACKFILL: &str = "backfill";

/// Protobuf fields added in Milvus 3.0, as `(message, field number, field name, feature)`. Errors about other unknown
/// fields give only the field number.
const MILVUS3_FIELDS: [(&str, u32, &str, &str); 9] = [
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
/// Enum values of the Milvus 3.0 data types and function types that Roost lacks.
const MILVUS3_TYPES: [(i32, &str); 4] = [(27, "Mol"), (28, "Date"), (29, "Time"), (30, "Decimal")];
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

static DESCRIPTORS: LazyLock<Option<DescriptorPool>> =
    LazyLock::new(|| DescriptorPool::decode(FILE_DESCRIPTOR_SET).ok());

fn is_false(value: &str) -> bool {
    params::parse_bool(&value.to_lowercase()) == Some(false)
}

/// Checks the properties that a request sets. Deleting them is always allowed.
pub(super) fn check_properties(pairs: &[KeyValuePair], dialect: MilvusDialect) -> Result<(), Rejection> {
    let is_supported = |pair: &&KeyValuePair| dialect.is_v3() && pair.key == TTL_FIELD;
    for KeyValuePair { key, value } in pairs.iter().filter(|pair| !is_supported(pair)) {
        if let Some(feature) = FEATURES.iter().find(|feature| feature.key == key && !(feature.is_off)(value)) {
            return Err(not_supported(&format!("{} (property {key})", feature.name), dialect));
        }
    }
    Ok(())
}

/// Rejects schema features that Roost can decode but does not implement.
pub(super) fn check_schema(schema: &CollectionSchema, dialect: MilvusDialect) -> Result<(), Rejection> {
    if schema.enable_namespace {
        return Err(field_error(NAMESPACES, "enable_namespace", "CollectionSchema", dialect));
    }
    if !dialect.is_v3() && schema.struct_array_fields.iter().any(|parent| parent.nullable) {
        return Err(not_supported("nullable of StructArrayFieldSchema", dialect));
    }
    check_types(schema, dialect)?;
    check_properties(&schema.properties, dialect)
}

/// Rejects the types of fields and functions that Roost lacks.
pub fn check_types(schema: &CollectionSchema, dialect: MilvusDialect) -> Result<(), Rejection> {
    if dialect.is_v3() && schema.functions.iter().any(|function| function.r#type == MOL_FINGERPRINT) {
        return Err(not_supported("the function MolFingerprint", dialect));
    }
    let members = schema.struct_array_fields.iter().flat_map(|parent| &parent.fields);
    schema.fields.iter().chain(members).try_for_each(|field| check_type(field, dialect))
}

/// Rejects unsupported Milvus 3.0 field and element types. For Milvus 2.6, the regular checks already reject them.
pub(super) fn check_type(field: &FieldSchema, dialect: MilvusDialect) -> Result<(), Rejection> {
    let entry = MILVUS3_TYPES.iter().find(|(number, _)| [field.data_type, field.element_type].contains(number));
    match entry.filter(|_| dialect.is_v3()) {
        Some((_, name)) => {
            Err(not_supported(&format!("the type {name} (field {})", trim_for_error(&field.name)), dialect))
        }
        None => Ok(()),
    }
}

/// The error for a request that needs a backfill (computing values for existing rows). `part` names the cause.
pub(super) fn backfill_error(part: &str) -> Rejection {
    not_supported(&format!("{BACKFILL} ({part})"), MilvusDialect::Milvus3)
}

/// Decodes a `milvus.proto.schema` message. Fails if an unknown field is set at any depth, as decoding would drop it.
pub(super) fn decode_strict<M: Message + Default>(
    bytes: &[u8],
    name: &str,
    dialect: MilvusDialect,
) -> Result<M, Rejection> {
    let malformed = |error| Rejection::invalid(format!("the schema is not a {name}: {error}"));
    let message = M::decode(bytes).map_err(malformed)?;
    // Fast path for most clients: if re-encoding yields the same bytes, nothing was dropped.
    if message.encode_to_vec() == bytes {
        return Ok(message);
    }
    let dynamic = DynamicMessage::decode(descriptor(&format!("{PACKAGE}.{name}"))?, bytes).map_err(malformed)?;
    check_unknown_fields(&dynamic, dialect, &|_, _| true)?;
    Ok(message)
}

/// Fails if a schema, or a part of one, inside a message that Milvus has stored sets a field that decoding would drop.
/// `name` is the message's full name. A malformed message passes, because its reader reports that.
pub fn check_stored(bytes: &[u8], name: &str) -> Result<(), Rejection> {
    let Ok(message) = DynamicMessage::decode(descriptor(name)?, bytes) else { return Ok(()) };
    let matters = |owner: &MessageDescriptor, number| {
        owner.package_name() == PACKAGE && (owner.name(), number) != BACKFILL_REQUESTED
    };
    check_unknown_fields(&message, MilvusDialect::Milvus3, &matters)
}

fn descriptor(name: &str) -> Result<MessageDescriptor, Rejection> {
    let descriptor = DESCRIPTORS.as_ref().and_then(|pool| pool.get_message_by_name(name));
    descriptor.ok_or_else(|| Rejection::Internal { detail: format!("no descriptor of {name}") })
}

fn check_unknown_fields(
    message: &DynamicMessage,
    dialect: MilvusDialect,
    matters: &dyn Fn(&MessageDescriptor, u32) -> bool,
) -> Result<(), Rejection> {
    let descriptor = message.descriptor();
    let mut unknown = message.unknown_fields().filter(|field| is_set(field)).map(UnknownField::number);
    if let Some(number) = unknown.find(|number| matters(&descriptor, *number)) {
        let entry = MILVUS3_FIELDS.iter().find(|(owner, tag, ..)| *owner == descriptor.name() && *tag == number);
        return Err(match entry {
            Some((owner, _, field, feature)) => field_error(feature, field, owner, dialect),
            None => not_supported(&format!("field {number} of {}", descriptor.name()), dialect),
        });
    }
    for (_, value) in message.fields() {
        let values = value.as_list().unwrap_or(std::slice::from_ref(value));
        values
            .iter()
            .filter_map(Value::as_message)
            .try_for_each(|inner| check_unknown_fields(inner, dialect, matters))?;
    }
    Ok(())
}

/// Some clients explicitly encode false, zero and empty strings, which all count as unset.
fn is_set(field: &UnknownField) -> bool {
    let mut encoded = Vec::new();
    field.encode(&mut encoded);
    encoded.iter().skip(key_len(field.number())).any(|byte| *byte != 0)
}

fn field_error(feature: &str, field: &str, message: &str, dialect: MilvusDialect) -> Rejection {
    if dialect.is_v3() {
        not_supported(&format!("{feature} ({field} of {message})"), dialect)
    } else {
        not_supported(&format!("{field} of {message}"), dialect)
    }
}

/// Milvus 3.0 clients expect error code 10 (unimplemented) for an unsupported feature.
fn not_supported(feature: &str, dialect: MilvusDialect) -> Rejection {
    let detail = format!("Roost does not support {feature}");
    if dialect.is_v3() { Rejection::Unimplemented { detail } } else { Rejection::NotSupported { detail } }
}
