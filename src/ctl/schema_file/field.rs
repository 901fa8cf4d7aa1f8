//! The fields of a schema file, with their types, parameters and defaults, and the members of struct fields.

use std::collections::BTreeMap;

use serde_json::Value;

use super::entry::{Entry, Names, Remarks, as_text, known, listed, required, text_or_empty};
use super::syntax;
use crate::property;
use roost_core::config::value;
use roost_core::pb::schema::value_field::Data;
use roost_core::pb::schema::{CollectionSchema, DataType, FieldSchema, StructArrayFieldSchema, ValueField};
use roost_core::state::param_key::{DIM, ENABLE_ANALYZER, ENABLE_MATCH, MAX_CAPACITY, MAX_LENGTH, MMAP, WARMUP};
use roost_core::state::system_field::{FIRST_USER_ID, ROW_ID, ROW_ID_FIELD, TIMESTAMP, TIMESTAMP_FIELD};
use roost_core::state::vector::is_vector;

const KEYS: [Names; 9] = [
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
/// Each is a word in `attributes`, or a key with a switch.
const ATTRIBUTES: [Names; 7] = [
    "primary key|is_primary|is_primary_key|primary",
    "auto id",
    "partition key|is_partition_key",
    "clustering key|is_clustering_key",
    "nullable",
    "dynamic|is_dynamic",
    "function output|is_function_output",
];
const SKIP_LOAD: &str = "field.skipLoad";
/// Each is a key of `params`, or of the field itself.
const PARAMS: [Names; 10] = [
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
    entry: Entry,
    id: Option<i64>,
    /// Without parameters.
    schema: FieldSchema,
    params: BTreeMap<String, String>,
    members: Option<Entry>,
}

/// Adds a field or a struct field to the schema, unless it is one that the server adds.
pub fn add(schema: &mut CollectionSchema, entry: Entry, remarks: &mut Remarks) -> Result<(), String> {
    let mut field = Field::read(entry, remarks)?;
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
        remarks.warnings.push(field.entry.says("its id has no effect: the server assigns ids"));
    }
    if let Some(members) = field.members.take() {
        schema.struct_array_fields.push(field.into_struct(&members, remarks)?);
    } else if let Some((parent, member)) = field.schema.name.clone().split_once('.') {
        member.clone_into(&mut field.schema.name);
        add_member(&mut schema.struct_array_fields, parent, field.into_member()?);
    } else {
        schema.fields.push(field.finish()?);
    }
    Ok(())
}

/// Adds what a description says about a struct field itself, whose members it lists among the fields.
pub fn complete_struct(schema: &mut CollectionSchema, entry: &Entry, remarks: &mut Remarks) -> Result<(), String> {
    let found = entry.object(&["name", "description", "params"], &[], remarks)?;
    let name = required(&found, "name", entry)?.text()?;
    let parent = schema.struct_array_fields.iter_mut().find(|own| own.name == name);
    let parent = parent.ok_or_else(|| entry.says("no field is a member of it"))?;
    parent.description = text_or_empty(&found, "description")?;
    parent.type_params = property::pairs(params(entry, &found, remarks)?);
    Ok(())
}

fn add_member(structs: &mut Vec<StructArrayFieldSchema>, parent: &str, member: FieldSchema) {
    match structs.iter_mut().find(|own| own.name == parent) {
        Some(found) => found.fields.push(member),
        None => {
            // A description shows only the members. All are nullable if their struct is.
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
    fn read(entry: Entry, remarks: &mut Remarks) -> Result<Field, String> {
        let mut found = entry.object(&[&KEYS[..], &ATTRIBUTES[..]].concat(), &PARAMS, remarks)?;
        let members = found.remove("fields");
        let data_type = match found.get("type") {
            None if members.is_some() => DataType::ArrayOfStruct,
            _ => data_type(required(&found, "type", &entry)?)?,
        };
        let attributes = attributes(&found)?;
        let default = found.get("default").map(|given| default_value(data_type, given)).transpose()?;
        let schema = FieldSchema {
            name: required(&found, "name", &entry)?.text()?,
            description: text_or_empty(&found, "description")?,
            data_type: data_type.into(),
            element_type: found.get("element_type").map_or(Ok(DataType::None), element_type)?.into(),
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
        if members.is_some() && (attributes.iter().any(|own| *own != "nullable") || schema.default_value.is_some()) {
            return Err(entry.says("a struct field has no default, and no attribute but nullable"));
        }
        if schema.element_type() != DataType::None && !is_list(data_type) {
            remarks.refuse(entry.says("element_type has no effect: the type is not Array"))?;
        }
        let id = found.get("id").map(Entry::integer).transpose()?;
        let params = params(&entry, &found, remarks)?;
        Ok(Field { entry, id, schema, params, members })
    }

    fn into_struct(mut self, members: &Entry, remarks: &mut Remarks) -> Result<StructArrayFieldSchema, String> {
        use DataType::{Array, ArrayOfStruct, Struct};
        if !matches!((self.schema.data_type(), self.schema.element_type()), (Array, Struct) | (ArrayOfStruct, _)) {
            return Err(self.entry.says("only an Array of Struct has fields"));
        }
        // Milvus stores the capacity with each member.
        let capacity = self.params.remove(MAX_CAPACITY);
        let mut fields = Vec::new();
        for entry in members.items(&self.entry.says("field"))? {
            let mut member = Field::read(entry, remarks)?;
            if let Some(capacity) = &capacity
                && member.params.entry(MAX_CAPACITY.to_owned()).or_insert_with(|| capacity.clone()).as_str() != capacity
            {
                return Err(member.entry.says("max_capacity contradicts that of its struct"));
            }
            fields.push(member.into_member()?);
        }
        let FieldSchema { name, description, nullable, .. } = self.schema;
        let type_params = property::pairs(self.params);
        Ok(StructArrayFieldSchema { name, description, fields, type_params, nullable, ..Default::default() })
    }

    /// Milvus stores a member as an array. pymilvus declares it by the type of the elements.
    fn into_member(mut self) -> Result<FieldSchema, String> {
        if self.members.is_some() {
            return Err(self.entry.says("a struct cannot contain a struct"));
        }
        if !is_list(self.schema.data_type()) {
            let list = if is_vector(self.schema.data_type()) { DataType::ArrayOfVector } else { DataType::Array };
            self.schema.element_type = self.schema.data_type;
            self.schema.data_type = list.into();
        }
        self.finish()
    }

    /// Checks the numbers that the type needs, because the server's errors about them name no field or no key.
    fn finish(self) -> Result<FieldSchema, String> {
        let Field { entry, schema, params, .. } = self;
        let element = Some(schema.element_type()).filter(|_| is_list(schema.data_type()));
        for key in [Some(schema.data_type()), element].into_iter().flatten().filter_map(needed_param) {
            let text = params.get(key).ok_or_else(|| entry.says(&format!("its type needs a value for {key}")))?;
            if text.parse::<i64>().is_err() {
                return Err(entry.says(&format!("{key}: {text} is not a whole number")));
            }
        }
        Ok(FieldSchema { type_params: property::pairs(params), ..schema })
    }
}

fn is_list(data_type: DataType) -> bool {
    matches!(data_type, DataType::Array | DataType::ArrayOfVector | DataType::ArrayOfStruct)
}

fn needed_param(data_type: DataType) -> Option<&'static str> {
    match data_type {
        DataType::VarChar => Some(MAX_LENGTH),
        DataType::Array | DataType::ArrayOfVector => Some(MAX_CAPACITY),
        DataType::SparseFloatVector => None,
        other => is_vector(other).then_some(DIM),
    }
}

fn data_type(entry: &Entry) -> Result<DataType, String> {
    let name_of = |number: i32| {
        DataType::try_from(number).ok().filter(|known| *known != DataType::None).map(|known| known.as_str_name())
    };
    Ok(DataType::try_from(entry.word(name_of)?).unwrap_or_default())
}

/// Clients write the type `None` for a field without elements.
fn element_type(entry: &Entry) -> Result<DataType, String> {
    match entry.scalar()?.to_ascii_lowercase().as_str() {
        "" | "0" | "none" => Ok(DataType::None),
        _ => data_type(entry),
    }
}

/// Returns the attributes that are on.
fn attributes(found: &BTreeMap<&'static str, Entry>) -> Result<Vec<&'static str>, String> {
    let mut on = Vec::new();
    if let Some(list) = found.get("attributes") {
        for word in list.names()? {
            let unknown = || list.says(&format!("{word} is unknown; known are {}", listed(&ATTRIBUTES)));
            on.push(known(&word, &ATTRIBUTES).ok_or_else(unknown)?);
        }
    }
    for (key, entry) in found.iter().filter(|(key, _)| known(key, &ATTRIBUTES).is_some()) {
        if entry.switch()? {
            on.push(*key);
        } else if on.contains(key) {
            return Err(entry.says("contradicts the attributes"));
        }
    }
    Ok(on)
}

/// Returns the parameters with the keys and values that Milvus reads.
fn params(
    field: &Entry,
    found: &BTreeMap<&'static str, Entry>,
    remarks: &mut Remarks,
) -> Result<BTreeMap<String, String>, String> {
    let mut given = Vec::from_iter(found.get("params").map(Entry::pairs).transpose()?.unwrap_or_default());
    let own = found.iter().filter(|(key, _)| known(key, &PARAMS).is_some());
    given.extend(own.map(|(key, entry)| ((*key).to_owned(), as_text(&entry.value))));
    let mut params = BTreeMap::new();
    for (key, text) in given {
        let Some(key) = known(&key, &PARAMS) else {
            let warning = format!("the parameter {key} is only stored; known are {}", listed(&PARAMS));
            remarks.warnings.push(field.says(&warning));
            params.insert(key, text);
            continue;
        };
        let plain = match key {
            DIM | MAX_LENGTH | MAX_CAPACITY => {
                Ok(value::integer(&text).map_or(text.clone(), |whole| whole.to_string()))
            }
            ENABLE_ANALYZER | ENABLE_MATCH | MMAP | SKIP_LOAD => property::plain_switch(&text),
            _ => Ok(text.clone()),
        };
        if let Err(why) = &plain {
            remarks.refuse(field.says(&format!("{key}: {why}")))?;
        }
        let plain = plain.unwrap_or(text);
        if params.insert(key.to_owned(), plain.clone()).is_some_and(|earlier| earlier != plain) {
            remarks.refuse(field.says(&format!("{key} has two values")))?;
        }
    }
    Ok(params)
}

pub fn default_value(data_type: DataType, given: &Entry) -> Result<Data, String> {
    let value = if data_type == DataType::Json { given.value.clone() } else { unwrapped(&given.value) };
    let entry = Entry { place: given.place.clone(), value };
    let invalid = || entry.says(&format!("{} is not a value of the type {}", entry.value, data_type.as_str_name()));
    let number = || entry.scalar()?.parse::<f64>().ok().filter(|number| number.is_finite()).ok_or_else(invalid);
    Ok(match data_type {
        DataType::Bool => Data::BoolData(entry.switch()?),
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

/// Returns the value in protobuf's message for a default: REST's `{"Data": {"LongData": 5}}`, pymilvus'
/// `long_data: 5`, or the latter as a text with its line break.
fn unwrapped(value: &Value) -> Value {
    let inner = match value {
        Value::Object(object) if object.len() == 1 => {
            object.iter().find(|(key, _)| key.to_ascii_lowercase().ends_with("data")).map(|(_, inner)| inner.clone())
        }
        Value::String(text)
            if text.ends_with('\n') && text.split(':').next().is_some_and(|it| it.ends_with("_data")) =>
        {
            syntax::parse(text).ok().map(|document| document.value).filter(Value::is_object)
        }
        _ => None,
    };
    inner.map_or_else(|| value.clone(), |inner| unwrapped(&inner))
}

/// Converts a default back to JSON. Returns `None` if it cannot be represented.
pub fn shown_default(default: &ValueField) -> Option<Value> {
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
