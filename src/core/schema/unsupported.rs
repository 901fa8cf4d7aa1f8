//! Refuses declarations of features that Roost lacks. Decoding drops the fields that Roost's protocol does not know,
//! and properties are stored unseen, so the client would believe in a feature that nothing enforces.

use std::sync::LazyLock;

use prost::Message;
use prost::encoding::key_len;
use prost_reflect::{DescriptorPool, DynamicMessage, ReflectMessage, UnknownField, Value};

use super::params;
use crate::error::Rejection;
use crate::pb::FILE_DESCRIPTOR_SET;
use crate::pb::common::KeyValuePair;
use crate::pb::schema::CollectionSchema;

/// Names for the error: fields that Milvus 3.0 has added, by message and number. Others are refused by their number.
const NEWER_FIELDS: [(&str, u32, &str); 10] = [
    ("CollectionSchema", 11, "external_source"),
    ("CollectionSchema", 12, "external_spec"),
    ("CollectionSchema", 13, "do_physical_backfill"),
    ("FieldSchema", 17, "external_field"),
    ("FieldSchema", 18, "type_schema"),
    ("FieldSchema", 19, "element_nullable"),
    ("StructArrayFieldSchema", 6, "nullable"),
    ("StructArrayFieldSchema", 7, "external_field"),
    ("ValueField", 9, "date_data"),
    ("ValueField", 10, "time_data"),
];

/// A property that turns a feature on.
struct Feature {
    key: &'static str,
    name: &'static str,
    /// Whether a value leaves the feature off.
    is_off: fn(&str) -> bool,
}

const FEATURES: [Feature; 9] = [
    Feature { key: "rls.enabled", name: "row-level security", is_off: is_false },
    Feature { key: "ttl_field", name: "expiry by a field", is_off: str::is_empty },
    Feature { key: "namespace.enabled", name: "namespaces", is_off: is_false },
    Feature { key: "namespace.sharding.enabled", name: "namespaces", is_off: is_false },
    Feature { key: "namespace.mode", name: "namespaces", is_off: |mode| mode == "partition_key" },
    Feature { key: "collection.external_source", name: "external collections", is_off: str::is_empty },
    Feature { key: "collection.external_spec", name: "external collections", is_off: str::is_empty },
    Feature { key: "cipher.enabled", name: "encryption", is_off: is_false },
    Feature { key: "cipher.key", name: "encryption", is_off: str::is_empty },
];

static PROTOCOL: LazyLock<Option<DescriptorPool>> = LazyLock::new(|| DescriptorPool::decode(FILE_DESCRIPTOR_SET).ok());

fn is_false(value: &str) -> bool {
    params::switch(&value.to_lowercase()) == Some(false)
}

/// Checks the properties that a request sets. Deleting them is always allowed.
pub(super) fn check_properties(pairs: &[KeyValuePair]) -> Result<(), Rejection> {
    for KeyValuePair { key, value } in pairs {
        if let Some(feature) = FEATURES.iter().find(|feature| feature.key == key && !(feature.is_off)(value)) {
            let detail = format!("Roost does not support {} (property {key})", feature.name);
            return Err(Rejection::NotSupported { detail });
        }
    }
    Ok(())
}

/// Checks the parts of a schema that Roost's protocol knows, and that Roost does not implement.
pub(super) fn check_schema(schema: &CollectionSchema) -> Result<(), Rejection> {
    if schema.enable_namespace {
        return Err(refusal("enable_namespace", "CollectionSchema"));
    }
    check_properties(&schema.properties)
}

/// Decodes a message of Milvus' package `schema`. Fails if a field is set that decoding would drop, at any depth.
pub(super) fn decoded<M: Message + Default>(bytes: &[u8], name: &str) -> Result<M, Rejection> {
    let malformed = |error| Rejection::invalid(format!("the schema is not a {name}: {error}"));
    let known = M::decode(bytes).map_err(malformed)?;
    // Nothing was dropped if the same bytes come out again, as they do for most clients.
    if known.encode_to_vec() == bytes {
        return Ok(known);
    }
    let descriptor = PROTOCOL.as_ref().and_then(|all| all.get_message_by_name(&format!("milvus.proto.schema.{name}")));
    let descriptor = descriptor.ok_or_else(|| Rejection::Internal { detail: format!("no descriptor of {name}") })?;
    check_fields(&DynamicMessage::decode(descriptor, bytes).map_err(malformed)?)?;
    Ok(known)
}

fn check_fields(message: &DynamicMessage) -> Result<(), Rejection> {
    if let Some(number) = message.unknown_fields().find(|field| is_set(field)).map(UnknownField::number) {
        let descriptor = message.descriptor();
        let newer = NEWER_FIELDS.iter().find(|(owner, own, _)| *owner == descriptor.name() && *own == number);
        let field = newer.map_or_else(|| format!("field {number}"), |(_, _, name)| (*name).to_owned());
        return Err(refusal(&field, descriptor.name()));
    }
    for (_, value) in message.fields() {
        let values = value.as_list().unwrap_or(std::slice::from_ref(value));
        values.iter().filter_map(Value::as_message).try_for_each(check_fields)?;
    }
    Ok(())
}

/// Some clients also send false, zero and empty texts, which mean that a field is not set.
fn is_set(field: &UnknownField) -> bool {
    let mut encoded = Vec::new();
    field.encode(&mut encoded);
    encoded.iter().skip(key_len(field.number())).any(|byte| *byte != 0)
}

fn refusal(field: &str, message: &str) -> Rejection {
    Rejection::NotSupported { detail: format!("Roost does not support {field} of {message}") }
}
