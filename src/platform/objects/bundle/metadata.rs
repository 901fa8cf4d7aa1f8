//! A snapshot's metadata file: `SnapshotMetadata` in protobuf's JSON.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use prost::Message;
use prost_reflect::{DescriptorPool, DeserializeOptions, DynamicMessage, MessageDescriptor, SerializeOptions};
use roost_state_machine::pb::common::{ConsistencyLevel, KeyValuePair};
use roost_state_machine::pb::data::SnapshotMetadata;
use roost_state_machine::pb::index::IndexInfo;
use roost_state_machine::pb::{FILE_DESCRIPTOR_SET, store};
use roost_state_machine::state::catalog::system_field::FIRST_USER_ID;
use serde_json::Value;

const METADATA: &str = "milvus.proto.data.SnapshotMetadata";
/// A decoded value takes far more memory than its text. A segment has about ten.
const VALUES_MAX: usize = 1 << 20;
/// Milvus 3.0.0 has the properties only in the schema, and the consistency level among them.
const CONSISTENCY: &str = "consistency_level";

static DESCRIPTORS: LazyLock<Option<DescriptorPool>> =
    LazyLock::new(|| DescriptorPool::decode(FILE_DESCRIPTOR_SET).ok());

fn descriptor(name: &str) -> Result<MessageDescriptor, String> {
    DESCRIPTORS.as_ref().and_then(|pool| pool.get_message_by_name(name)).ok_or(format!("no descriptor of {name}"))
}

pub fn encode_metadata(mut metadata: SnapshotMetadata) -> Result<Vec<u8>, String> {
    if let Some(collection) = &mut metadata.collection
        && let Some(schema) = &mut collection.schema
    {
        let level = KeyValuePair { key: CONSISTENCY.to_owned(), value: collection.consistency_level.to_string() };
        schema.properties = collection.properties.iter().cloned().chain([level]).collect();
    }
    let mut message = DynamicMessage::new(descriptor(METADATA)?);
    message.transcode_from(&metadata).map_err(|error| error.to_string())?;
    let mut json = serde_json::Serializer::pretty(Vec::new());
    let options = SerializeOptions::new().use_proto_field_name(true);
    message.serialize_with_options(&mut json, &options).map_err(|error| error.to_string())?;
    Ok(json.into_inner())
}

/// Ignores unknown fields, except in the schema, where they stand for features that Roost lacks.
pub(super) fn decode(bytes: &[u8]) -> Result<SnapshotMetadata, String> {
    if bytes.iter().filter(|byte| b",[{".contains(byte)).count() > VALUES_MAX {
        return Err(format!("it has more than {VALUES_MAX} values"));
    }
    let mut json: Value = serde_json::from_slice(bytes).map_err(|error| error.to_string())?;
    let schema = json.pointer_mut("/collection/schema").and_then(Value::as_object_mut).ok_or("it has no schema")?;
    // It only says how an earlier change was requested.
    schema.remove("do_physical_backfill");
    DynamicMessage::deserialize(descriptor("milvus.proto.schema.CollectionSchema")?, Value::Object(schema.clone()))
        .map_err(|error| format!("Roost does not support its schema: {error}"))?;
    let options = DeserializeOptions::new().deny_unknown_fields(false);
    let message = DynamicMessage::deserialize_with_options(descriptor(METADATA)?, json, &options);
    message.map_err(|error| error.to_string())?.transcode_to().map_err(|error| error.to_string())
}

pub(super) fn to_definition(metadata: &SnapshotMetadata) -> store::SnapshotDefinition {
    let described = metadata.collection.clone().unwrap_or_default();
    let mut schema = described.schema.unwrap_or_default();
    let mut properties = sorted(&[std::mem::take(&mut schema.properties), described.properties].concat());
    let level = properties.extract_if(.., |property| property.key == CONSISTENCY).last();
    let level = level
        .and_then(|level| level.value.parse().ok().or(ConsistencyLevel::from_str_name(&level.value).map(i32::from)));
    schema.db_name.clear();
    schema.fields.sort_by_key(|field| field.field_id < FIRST_USER_ID);
    let partition = |(name, id)| store::Partition { id, name, ..Default::default() };
    let mut partitions: Vec<_> = described.partitions.into_iter().map(partition).collect();
    partitions.sort_by_key(|partition| partition.id);
    let mut indexes: Vec<_> = metadata.indexes.iter().map(to_index).collect();
    indexes.sort_by_key(|index| index.id);
    let collection = store::Collection {
        schema: schema.encode_to_vec(),
        name: schema.name,
        shards: u32::try_from(described.num_shards).unwrap_or(0),
        consistency: level.unwrap_or(described.consistency_level),
        properties,
        partitions: u32::try_from(partitions.len()).unwrap_or(u32::MAX),
        vchannels: described.virtual_channel_names,
        ..Default::default()
    };
    store::SnapshotDefinition { collection: Some(collection), partitions, indexes }
}

fn to_index(info: &IndexInfo) -> store::Index {
    store::Index {
        id: info.index_id,
        collection_id: info.collection_id,
        field_id: info.field_id,
        name: info.index_name.clone(),
        type_params: sorted(&info.type_params),
        index_params: sorted(&info.index_params),
        user_params: sorted(&info.user_index_params),
        is_auto: info.is_auto_index,
        ..Default::default()
    }
}

fn sorted(pairs: &[KeyValuePair]) -> Vec<store::Property> {
    let values: BTreeMap<_, _> = pairs.iter().map(|pair| (pair.key.clone(), pair.value.clone())).collect();
    values.into_iter().map(|(key, value)| store::Property { key, value }).collect()
}
