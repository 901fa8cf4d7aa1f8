//! The report of `roostctl collection describe`.

use std::collections::BTreeMap;

use roost_state_machine::pb::catalog::InspectCollectionResponse;
use roost_state_machine::pb::schema::{DataType, FieldSchema, FunctionSchema};
use serde::Serialize;
use serde_json::Value;

use crate::output::{Report, format_pairs, table};
use crate::tso::format_ts;
use crate::{property, schema_file};

#[derive(Debug, Serialize)]
pub struct CollectionDetails {
    name: String,
    id: i64,
    database: String,
    database_id: i64,
    description: String,
    aliases: Vec<String>,
    created_by: Option<String>,
    revision: u64,
    state: String,
    load_percent: Option<i64>,
    replicas: u32,
    idle: bool,
    resource_groups: Vec<String>,
    loaded_partitions: Vec<String>,
    loaded_fields: Vec<String>,
    indexes: Vec<String>,
    partitions: i64,
    shards: i32,
    consistency: &'static str,
    dynamic_field: bool,
    schema_version: i32,
    created_timestamp: u64,
    updated_timestamp: u64,
    properties: BTreeMap<String, String>,
    virtual_channels: Vec<String>,
    physical_channels: Vec<String>,
    fields: Vec<Field>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    structs: Vec<StructField>,
    functions: Vec<Function>,
}

/// The attributes of a struct field itself. Its members are listed with the collection's other fields.
#[derive(Debug, Serialize)]
struct StructField {
    name: String,
    description: String,
    params: BTreeMap<String, String>,
}

#[derive(Debug, PartialEq, Serialize)]
struct Field {
    name: String,
    id: i64,
    #[serde(rename = "type")]
    data_type: String,
    element_type: Option<String>,
    attributes: Vec<&'static str>,
    params: BTreeMap<String, String>,
    default: Option<Value>,
    description: String,
}

#[derive(Debug, Serialize)]
struct Function {
    name: String,
    id: i64,
    #[serde(rename = "type")]
    kind: &'static str,
    inputs: Vec<String>,
    outputs: Vec<String>,
    params: BTreeMap<String, String>,
    description: String,
}

impl From<InspectCollectionResponse> for CollectionDetails {
    fn from(response: InspectCollectionResponse) -> Self {
        let InspectCollectionResponse { description, revision, state, load_percent, replicas, indexes, .. } = response;
        let info = description.unwrap_or_default();
        let consistency = info.consistency_level().as_str_name();
        let schema = info.schema.unwrap_or_default();
        let mut fields: Vec<Field> = schema.fields.into_iter().map(|field| Field::new("", field)).collect();
        let mut structs = Vec::new();
        for parent in schema.struct_array_fields {
            let prefix = format!("{}.", parent.name);
            fields.extend(parent.fields.into_iter().map(|field| Field::new(&prefix, field)));
            let params = property::to_map(parent.type_params);
            structs.push(StructField { name: parent.name, description: parent.description, params });
        }
        CollectionDetails {
            name: info.collection_name,
            id: info.collection_id,
            database: info.db_name,
            database_id: info.db_id,
            description: schema.description,
            aliases: info.aliases,
            created_by: crate::data::non_empty(response.created_by),
            revision,
            state,
            load_percent,
            replicas,
            idle: response.idle,
            resource_groups: response.resource_groups,
            loaded_partitions: response.loaded_partitions,
            loaded_fields: response.loaded_fields,
            indexes,
            partitions: info.num_partitions,
            shards: info.shards_num,
            consistency,
            dynamic_field: schema.enable_dynamic_field,
            schema_version: schema.version,
            created_timestamp: info.created_timestamp,
            updated_timestamp: info.update_timestamp,
            properties: property::to_map(info.properties),
            virtual_channels: info.virtual_channel_names,
            physical_channels: info.physical_channel_names,
            fields,
            structs,
            functions: schema.functions.into_iter().map(Function::from).collect(),
        }
    }
}

impl CollectionDetails {
    fn format_load_state(&self) -> String {
        let Some(percent) = self.load_percent else { return "no".to_owned() };
        let mut parts = vec![format!("{percent} %, {} replicas", self.replicas)];
        for (noun, names) in [("partitions", &self.loaded_partitions), ("fields", &self.loaded_fields)] {
            parts.extend((!names.is_empty()).then(|| format!("only the {noun} {}", names.join(", "))));
        }
        parts.extend(self.idle.then(|| "idle until its next search".to_owned()));
        parts.join("; ")
    }
}

impl Field {
    fn new(prefix: &str, field: FieldSchema) -> Self {
        let type_name = |number| {
            // A type that this binary does not support is shown by its number.
            DataType::try_from(number).map_or_else(|_| format!("{number}"), |ty| ty.as_str_name().to_owned())
        };
        let attributes = [
            ("primary key", field.is_primary_key),
            ("auto id", field.auto_id),
            ("partition key", field.is_partition_key),
            ("clustering key", field.is_clustering_key),
            ("nullable", field.nullable),
            ("dynamic", field.is_dynamic),
            ("function output", field.is_function_output),
        ];
        Field {
            name: format!("{prefix}{}", field.name),
            id: field.field_id,
            data_type: type_name(field.data_type),
            element_type: (field.element_type != 0).then(|| type_name(field.element_type)),
            attributes: attributes.into_iter().filter_map(|(name, is_set)| is_set.then_some(name)).collect(),
            params: property::to_map(field.type_params),
            default: field.default_value.as_ref().and_then(schema_file::default_to_json),
            description: field.description,
        }
    }
}

impl From<FunctionSchema> for Function {
    fn from(function: FunctionSchema) -> Self {
        let kind = function.r#type().as_str_name();
        let FunctionSchema { name, id, input_field_names, output_field_names, params, description, .. } = function;
        let inputs = input_field_names;
        let outputs = output_field_names;
        let params = property::to_map(params);
        Function { name, id, kind, inputs, outputs, params, description }
    }
}

impl Report for CollectionDetails {
    fn table(&self) -> String {
        let list = |names: &[String]| if names.is_empty() { "-".to_owned() } else { names.join(" ") };
        let summary = format_pairs(&[
            ("name", self.name.clone()),
            ("id", self.id.to_string()),
            ("database", format!("{} ({})", self.database, self.database_id)),
            ("description", self.description.clone()),
            ("created by", crate::output::or_dash(self.created_by.as_deref().map(crate::exit::one_line))),
            ("revision", self.revision.to_string()),
            ("state", self.state.clone()),
            ("loaded", self.format_load_state()),
            ("indexes", list(&self.indexes)),
            ("aliases", list(&self.aliases)),
            ("partitions", self.partitions.to_string()),
            ("shards", self.shards.to_string()),
            ("consistency", self.consistency.to_owned()),
            ("dynamic field", self.dynamic_field.to_string()),
            ("schema version", self.schema_version.to_string()),
            ("created", format_ts(self.created_timestamp)),
            ("updated", format_ts(self.updated_timestamp)),
            ("properties", property::to_line(&self.properties)),
            ("virtual channels", list(&self.virtual_channels)),
            ("physical channels", list(&self.physical_channels)),
        ]);
        let field = |field: &Field| {
            let suffix = field.element_type.as_ref().map_or_else(String::new, |element| format!(" of {element}"));
            vec![
                field.id.to_string(),
                field.name.clone(),
                format!("{}{suffix}", field.data_type),
                if field.attributes.is_empty() { "-".to_owned() } else { field.attributes.join(", ") },
                property::to_line(&field.params),
            ]
        };
        let fields = table(&["FIELD", "NAME", "TYPE", "ATTRIBUTES", "PARAMS"], self.fields.iter().map(field));
        if self.functions.is_empty() {
            return format!("{summary}\n\n{fields}");
        }
        let row = |func: &Function| {
            let kind = func.kind.to_owned();
            let params = property::to_line(&func.params);
            vec![func.id.to_string(), func.name.clone(), kind, list(&func.inputs), list(&func.outputs), params]
        };
        let functions =
            table(&["FUNCTION", "NAME", "TYPE", "INPUTS", "OUTPUTS", "PARAMS"], self.functions.iter().map(row));
        format!("{summary}\n\n{fields}\n\n{functions}")
    }
}

#[cfg(test)]
mod tests {
    use roost_state_machine::pb::common::KeyValuePair;
    use roost_state_machine::pb::milvus::DescribeCollectionResponse;
    use roost_state_machine::pb::schema::{CollectionSchema, StructArrayFieldSchema};

    use super::*;

    #[test]
    fn fields_show_what_they_are() {
        let dim = KeyValuePair { key: "dim".into(), value: "8".into() };
        let key =
            FieldSchema { name: "id".into(), field_id: 100, is_primary_key: true, auto_id: true, ..Default::default() };
        let vector = FieldSchema {
            name: "v".into(),
            data_type: DataType::FloatVector.into(),
            type_params: vec![dim],
            ..Default::default()
        };
        let newer = FieldSchema { name: "n".into(), data_type: 9999, ..Default::default() };
        let parent = StructArrayFieldSchema { name: "s".into(), fields: vec![vector.clone()], ..Default::default() };
        let schema = CollectionSchema {
            fields: vec![key, vector, newer],
            struct_array_fields: vec![parent],
            ..Default::default()
        };
        let description = Some(DescribeCollectionResponse { schema: Some(schema), ..Default::default() });
        let response = InspectCollectionResponse {
            description,
            revision: 7,
            load_percent: Some(100),
            replicas: 2,
            ..Default::default()
        };
        let details = CollectionDetails::from(response);
        let names: Vec<&str> = details.fields.iter().map(|field| field.name.as_str()).collect();
        assert_eq!(names, ["id", "v", "n", "s.v"]);
        assert_eq!(details.fields[0].attributes, ["primary key", "auto id"]);
        assert_eq!(
            (details.fields[1].data_type.as_str(), details.fields[2].data_type.as_str()),
            ("FloatVector", "9999")
        );
        let text = details.table();
        assert!(text.contains("\n0      v     FloatVector  -                     dim=8\n"), "{text}");
        assert!(text.contains("aliases:           -\n"), "{text}");
        assert!(text.contains("revision:          7\n") && text.contains("100 %, 2 replicas\n"), "{text}");
    }

    #[test]
    fn a_description_declares_the_same_schema_again() {
        let read = |text: &str| {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(file.path(), text).unwrap();
            schema_file::read(file.path(), "books").unwrap().schema
        };
        let declared = read(
            r#"{"description": "all", "fields": [
                {"name": "id", "type": "Int64", "attributes": ["primary key"], "description": "the ISBN"},
                {"name": "title", "type": "VarChar", "max_length": 9, "enable_analyzer": true},
                {"name": "words", "type": "SparseFloatVector", "attributes": ["function output"]},
                {"name": "pages", "description": "in order", "max_capacity": 4, "mmap.enabled": true,
                    "fields": [{"name": "v", "type": "FloatVector", "dim": 8, "description": "of a page"}]}],
            "functions": [{"name": "f", "type": "BM25", "inputs": ["title"], "outputs": ["words"],
                "description": "x"}]}"#,
        );
        let description = Some(DescribeCollectionResponse { schema: Some(declared.clone()), ..Default::default() });
        let details = CollectionDetails::from(InspectCollectionResponse { description, ..Default::default() });
        assert_eq!(read(&serde_json::to_string(&details).unwrap()), declared);
    }
}
