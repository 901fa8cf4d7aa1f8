//! Reads the fields of a schema file: their types, parameters and defaults, and the members of struct fields.

use std::collections::BTreeMap;

use roost_config::value;
use roost_state_machine::pb::schema::value_field::Data;
use roost_state_machine::pb::schema::{CollectionSchema, DataType, FieldSchema, StructArrayFieldSchema, ValueField};
use roost_state_machine::state::catalog::param_key::{
    DIM, ENABLE_ANALYZER, ENABLE_MATCH, MAX_CAPACITY, MAX_LENGTH, MMAP, WARMUP,
};
use roost_state_machine::state::catalog::system_field::{
    FIRST_USER_ID, ROW_ID, ROW_ID_FIELD, TIMESTAMP, TIMESTAMP_FIELD,
};
use roost_state_machine::state::catalog::vector::is_vector;
use serde_json::Value;

use super::entry::{KeyAliases, SchemaEntry, as_text, find_key, join_keys, required, text_or_empty};
use super::syntax;
use crate::property;

const KEYS: [KeyAliases; 9] = [
    "name|fieldName",
    "type|dataType|dtype",
    "element_type|elementDataType",
    "description",
    "attributes",
    "params|elementTypeParams|typeParams",
    "default|default_value",
    "fields|struct_fields",
    "id|field_id",
];
/// An attribute is given either as an item of `attributes`, or as a boolean key of the field.
const ATTRIBUTES: [KeyAliases; 7] = [
    "primary key|is_primary|is_primary_key|primary",
    "auto id",
    "partition key|is_partition_key",
    "clustering key|is_clustering_key",
    "nullable",
    "dynamic|is_dynamic",
    "function output|is_function_output",
];
const SKIP_LOAD: &str = "field.skipLoad";
/// A parameter is given either inside `params`, or directly as a key of the field.
const PARAMS: [KeyAliases; 10] = [
    "dim|dimension",
    MAX_LENGTH,
    MAX_CAPACITY,
    ENABLE_ANALYZER,
    ENABLE_MATCH,
    "analyzer_params",
    "multi_analyzer_params",
    MMAP,
    WARMUP,
    SKIP_LOAD,
];

/// A field as the file declares it.
struct Field {
    entry: SchemaEntry,
    id: Option<i64>,
    /// The schema without its type parameters, which are collected in `params`.
    schema: FieldSchema,
    params: BTreeMap<String, String>,
    members: Option<SchemaEntry>,
}

/// Adds a field or a struct field to the schema. Skips the system and dynamic fields, which the server adds.
pub fn add(schema: &mut CollectionSchema, entry: SchemaEntry, warnings: &mut Vec<String>) -> Result<(), String> {
    let mut field = Field::read(entry, warnings)?;
    if matches!(
        (field.schema.name.as_str(), field.id),
        (ROW_ID_FIELD, Some(ROW_ID)) | (TIMESTAMP_FIELD, Some(TIMESTAMP))
    ) {
        return Ok(());
    }
    if field.schema.is_dynamic {
        schema.enable_dynamic_field = true;
        return Ok(());
    }
    if field.id.is_some_and(|id| id < FIRST_USER_ID) {
        warnings.push(field.entry.message("its id has no effect: the server assigns ids"));
    }
    if let Some(members) = field.members.take() {
        schema.struct_array_fields.push(field.into_struct(&members, warnings)?);
    } else if let Some((parent, member)) = field.schema.name.clone().split_once('.') {
        member.clone_into(&mut field.schema.name);
        add_member(&mut schema.struct_array_fields, parent, field.into_member()?);
    } else {
        schema.fields.push(field.finish()?);
    }
    Ok(())
}

/// Sets a struct field's description and parameters. Describe output lists them apart from the struct's members.
pub fn update_struct(
    schema: &mut CollectionSchema,
    entry: &SchemaEntry,
    warnings: &mut Vec<String>,
) -> Result<(), String> {
    let entries = entry.object(&["name", "description", "params"], &[])?;
    let name = required(&entries, "name", entry)?.text()?;
    let parent = schema.struct_array_fields.iter_mut().find(|item| item.name == name);
    let parent = parent.ok_or_else(|| entry.message("no field is a member of it"))?;
    parent.description = text_or_empty(&entries, "description")?;
    parent.type_params = property::to_pairs(read_params(entry, &entries, warnings)?);
    Ok(())
}

fn add_member(structs: &mut Vec<StructArrayFieldSchema>, parent: &str, member: FieldSchema) {
    match structs.iter_mut().find(|item| item.name == parent) {
        Some(existing) => existing.fields.push(member),
        None => {
            // Describe output shows nullability only on the members, which are all nullable if their struct is.
            let nullable = member.nullable;
            structs.push(StructArrayFieldSchema {
                name: parent.into(),
                nullable,
                fields: vec![member],
                ..Default::default()
            })
        }
    }
}

impl Field {
    fn read(entry: SchemaEntry, warnings: &mut Vec<String>) -> Result<Field, String> {
        let mut entries = entry.object(&[&KEYS[..], &ATTRIBUTES[..]].concat(), &PARAMS)?;
        let members = entries.remove("fields");
        let data_type = match entries.get("type") {
            None if members.is_some() => DataType::ArrayOfStruct,
            _ => read_data_type(required(&entries, "type", &entry)?)?,
        };
        let attributes = read_attributes(&entries)?;
        let default = entries.get("default").map(|raw| default_value(data_type, raw)).transpose()?;
        let schema = FieldSchema {
            name: required(&entries, "name", &entry)?.text()?,
            description: text_or_empty(&entries, "description")?,
            data_type: data_type.into(),
            element_type: entries.get("element_type").map_or(Ok(DataType::None), read_element_type)?.into(),
            is_primary_key: attributes.contains(&"primary key"),
            auto_id: attributes.contains(&"auto id"),
            is_partition_key: attributes.contains(&"partition key"),
            is_clustering_key: attributes.contains(&"clustering key"),
            nullable: attributes.contains(&"nullable"),
            is_dynamic: attributes.contains(&"dynamic"),
            is_function_output: attributes.contains(&"function output"),
            default_value: default.map(|data| ValueField { data: Some(data) }),
            ..FieldSchema::default()
        };
        if members.is_some() && (attributes.iter().any(|attr| *attr != "nullable") || schema.default_value.is_some()) {
            return Err(entry.message("a struct field has no default, and no attribute but nullable"));
        }
        if schema.element_type() != DataType::None && !is_list(data_type) {
            return Err(entry.message("element_type has no effect: the type is not Array"));
        }
        let id = entries.get("id").map(SchemaEntry::integer).transpose()?;
        let params = read_params(&entry, &entries, warnings)?;
        Ok(Field { entry, id, schema, params, members })
    }

    fn into_struct(
        mut self,
        members: &SchemaEntry,
        warnings: &mut Vec<String>,
    ) -> Result<StructArrayFieldSchema, String> {
        use DataType::{Array, ArrayOfStruct, Struct};
        if !matches!((self.schema.data_type(), self.schema.element_type()), (Array, Struct) | (ArrayOfStruct, _)) {
            return Err(self.entry.message("only an Array of Struct has fields"));
        }
        // Milvus stores the capacity with each member.
        let capacity = self.params.remove(MAX_CAPACITY);
        let mut fields = Vec::new();
        for entry in members.items(&self.entry.message("field"))? {
            let mut member = Field::read(entry, warnings)?;
            if let Some(capacity) = &capacity
                && member.params.entry(MAX_CAPACITY.to_owned()).or_insert_with(|| capacity.clone()).as_str() != capacity
            {
                return Err(member.entry.message("max_capacity contradicts that of its struct"));
            }
            fields.push(member.into_member()?);
        }
        let FieldSchema { name, description, nullable, .. } = self.schema;
        let type_params = property::to_pairs(self.params);
        Ok(StructArrayFieldSchema { name, description, fields, type_params, nullable, ..Default::default() })
    }

    /// Milvus stores a member as an array. pymilvus declares it by the type of the elements.
    fn into_member(mut self) -> Result<FieldSchema, String> {
        if self.members.is_some() {
            return Err(self.entry.message("a struct cannot contain a struct"));
        }
        if !is_list(self.schema.data_type()) {
            let list = if is_vector(self.schema.data_type()) { DataType::ArrayOfVector } else { DataType::Array };
            self.schema.element_type = self.schema.data_type;
            self.schema.data_type = list.into();
        }
        self.finish()
    }

    /// Checks the numeric parameters that the type requires, because the server's errors omit the field or the key.
    fn finish(self) -> Result<FieldSchema, String> {
        let Field { entry, schema, params, .. } = self;
        let element = is_list(schema.data_type()).then(|| schema.element_type());
        for key in [Some(schema.data_type()), element].into_iter().flatten().filter_map(required_param) {
            let text = params.get(key).ok_or_else(|| entry.message(&format!("its type needs a value for {key}")))?;
            if text.parse::<i64>().is_err() {
                return Err(entry.message(&format!("{key}: {text} is not a whole number")));
            }
        }
        Ok(FieldSchema { type_params: property::to_pairs(params), ..schema })
    }
}

fn is_list(data_type: DataType) -> bool {
    matches!(data_type, DataType::Array | DataType::ArrayOfVector | DataType::ArrayOfStruct)
}

fn required_param(data_type: DataType) -> Option<&'static str> {
    match data_type {
        DataType::VarChar => Some(MAX_LENGTH),
        DataType::Array | DataType::ArrayOfVector => Some(MAX_CAPACITY),
        DataType::SparseFloatVector => None,
        other => is_vector(other).then_some(DIM),
    }
}

fn read_data_type(entry: &SchemaEntry) -> Result<DataType, String> {
    let name_of =
        |number: i32| DataType::try_from(number).ok().filter(|ty| *ty != DataType::None).map(|ty| ty.as_str_name());
    Ok(DataType::try_from(entry.enum_value(name_of)?).unwrap_or_default())
}

/// Clients write the type `None` for a field without elements.
fn read_element_type(entry: &SchemaEntry) -> Result<DataType, String> {
    match entry.scalar()?.to_ascii_lowercase().as_str() {
        "" | "0" | "none" => Ok(DataType::None),
        _ => read_data_type(entry),
    }
}

fn read_attributes(entries: &BTreeMap<&'static str, SchemaEntry>) -> Result<Vec<&'static str>, String> {
    let mut enabled = Vec::new();
    if let Some(list) = entries.get("attributes") {
        for word in list.names()? {
            let unknown = || list.message(&format!("{word} is unknown; known are {}", join_keys(&ATTRIBUTES)));
            enabled.push(find_key(&word, &ATTRIBUTES).ok_or_else(unknown)?);
        }
    }
    for (key, entry) in entries.iter().filter(|(key, _)| find_key(key, &ATTRIBUTES).is_some()) {
        if entry.boolean()? {
            enabled.push(*key);
        } else if enabled.contains(key) {
            return Err(entry.message("contradicts the attributes"));
        }
    }
    Ok(enabled)
}

/// Returns the parameters, with keys and values normalized to Milvus' format.
fn read_params(
    field: &SchemaEntry,
    entries: &BTreeMap<&'static str, SchemaEntry>,
    warnings: &mut Vec<String>,
) -> Result<BTreeMap<String, String>, String> {
    let mut pairs = Vec::from_iter(entries.get("params").map(SchemaEntry::pairs).transpose()?.unwrap_or_default());
    let inline = entries.iter().filter(|(key, _)| find_key(key, &PARAMS).is_some());
    pairs.extend(inline.map(|(key, entry)| ((*key).to_owned(), as_text(&entry.value))));
    let mut params = BTreeMap::new();
    for (key, text) in pairs {
        let Some(key) = find_key(&key, &PARAMS) else {
            let warning = format!("the parameter {key} is only stored; known are {}", join_keys(&PARAMS));
            warnings.push(field.message(&warning));
            params.insert(key, text);
            continue;
        };
        let normalized = match key {
            DIM | MAX_LENGTH | MAX_CAPACITY => {
                Ok(value::parse_int(&text).map_or(text.clone(), |number| number.to_string()))
            }
            ENABLE_ANALYZER | ENABLE_MATCH | MMAP | SKIP_LOAD => property::to_bool(&text),
            _ => Ok(text.clone()),
        };
        let normalized = normalized.map_err(|reason| field.message(&format!("{key}: {reason}")))?;
        if params.insert(key.to_owned(), normalized.clone()).is_some_and(|old| old != normalized) {
            return Err(field.message(&format!("{key} has two values")));
        }
    }
    Ok(params)
}

pub fn default_value(data_type: DataType, raw: &SchemaEntry) -> Result<Data, String> {
    let value = if data_type == DataType::Json { raw.value.clone() } else { unwrap_default(&raw.value) };
    let entry = SchemaEntry { path: raw.path.clone(), value };
    let invalid = || entry.message(&format!("{} is not a value of the type {}", entry.value, data_type.as_str_name()));
    let number = || entry.scalar()?.parse::<f64>().ok().filter(|number| number.is_finite()).ok_or_else(invalid);
    Ok(match data_type {
        DataType::Bool => Data::BoolData(entry.boolean()?),
        DataType::Int8 | DataType::Int16 | DataType::Int32 => {
            Data::IntData(i32::try_from(entry.integer()?).map_err(|_| invalid())?)
        }
        DataType::Int64 => Data::LongData(entry.integer()?),
        // A float in JSON is a double; the server rejects a value that does not fit.
        DataType::Float => Data::FloatData(number()? as f32),
        DataType::Double => Data::DoubleData(number()?),
        DataType::Timestamptz if entry.value.is_number() => Data::TimestamptzData(entry.integer()?),
        DataType::Json => Data::BytesData(entry.value.to_string().into_bytes()),
        _ => Data::StringData(entry.value.as_str().ok_or_else(invalid)?.to_owned()),
    })
}

/// Extracts a default value from its protobuf wrapper: REST's `{"Data": {"LongData": 5}}`, or pymilvus' string
/// `"long_data: 5\n"`.
fn unwrap_default(value: &Value) -> Value {
    let inner = match value {
        Value::Object(object) if object.len() == 1 => {
            object.iter().find(|(key, _)| key.to_ascii_lowercase().ends_with("data")).map(|(_, inner)| inner.clone())
        }
        Value::String(text)
            if text.ends_with('\n') && text.split(':').next().is_some_and(|key| key.ends_with("_data")) =>
        {
            syntax::parse_stringified(&format!("{{{text}}}"))
        }
        _ => None,
    };
    inner.map_or_else(|| value.clone(), |inner| unwrap_default(&inner))
}

/// Converts a default back to JSON. Returns `None` if it cannot be represented.
pub fn default_to_json(default: &ValueField) -> Option<Value> {
    Some(match default.data.as_ref()? {
        Data::BoolData(value) => (*value).into(),
        Data::IntData(value) => (*value).into(),
        Data::LongData(value) | Data::TimestamptzData(value) => (*value).into(),
        Data::FloatData(value) => f64::from(*value).into(),
        Data::DoubleData(value) => (*value).into(),
        Data::StringData(value) => value.clone().into(),
        Data::BytesData(value) => serde_json::from_slice(value).ok()?,
    })
}
