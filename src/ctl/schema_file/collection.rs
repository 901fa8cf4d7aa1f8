//! Reads the collection-level keys of a schema file, including functions and indexes. The REST API nests some of these
//! keys in `schema`, `params` or `data`, so each key is accepted at any of those levels.

use std::collections::BTreeMap;

use roost_cluster::client::data::CreateFieldIndexRequest;
use roost_state_machine::pb::common::ConsistencyLevel;
use roost_state_machine::pb::schema::{FunctionSchema, FunctionType};
use roost_state_machine::state::catalog::param_key::{
    BACKFILLING_FIELDS, INDEX_TYPE, ISOLATION, MAX_FIELD_ID, METRIC_TYPE, MMAP, REPLICATE_ID, TTL_FIELD,
};
use serde_json::json;

use super::entry::{KeyAliases, SchemaEntry, find_key, required, text_or_empty};
use super::{CollectionSpec, field};
use crate::property;

const KEYS: [KeyAliases; 14] = [
    "fields",
    "struct_fields|struct_array_fields",
    "functions",
    "description",
    "dynamic_field|enable_dynamic_field",
    "auto_id",
    "shards|num_shards|shardsNum",
    "partitions|num_partitions|partitionsNum",
    "consistency|consistency_level",
    "properties",
    "indexParams",
    "database|dbName",
    "schema",
    "params",
];
/// Keys that are accepted, but that error messages do not suggest.
const RARE_KEYS: [KeyAliases; 8] =
    ["structs", "name|collection_name", "id|collection_id", "data", "code", "enable_namespace", "aliases", "indexes"];
/// The properties that the REST API passes in `params`.
const PROPERTIES: [KeyAliases; 8] = [
    "collection.ttl.seconds|ttlSeconds",
    TTL_FIELD,
    ISOLATION,
    MMAP,
    "warmup.scalarField",
    "warmup.scalarIndex",
    "warmup.vectorField",
    "warmup.vectorIndex",
];
/// The keys of the REST API's quick setup, which replace the field list.
const QUICK_SETUP_KEYS: [KeyAliases; 6] =
    ["dimension", "idType", "metricType", "primaryFieldName", "vectorFieldName", "max_length"];
/// Keys in describe output that report on the existing collection and cannot be set on a new one.
const READ_ONLY_KEYS: [KeyAliases; 18] = [
    "database_id",
    "created_by",
    "revision",
    "state",
    "load",
    "load_percent",
    "replicas",
    "idle",
    "resource_groups",
    "loaded_partitions",
    "loaded_fields",
    "schema_version",
    "created_timestamp",
    "updated_timestamp|update_timestamp",
    "virtual_channels",
    "physical_channels",
    "consistency_level_name",
    "message",
];
/// Properties that hold internal state of the existing collection, and so are not copied.
const STATE_PROPERTIES: [&str; 5] =
    ["collection.on.truncating", BACKFILLING_FIELDS, MAX_FIELD_ID, REPLICATE_ID, "replicate.endTS"];
const FUNCTION_KEYS: [KeyAliases; 6] =
    ["name", "type|function_type", "inputs|input_field_names", "outputs|output_field_names", "params", "description"];
/// These keys are ignored, because the server assigns the ids.
const FUNCTION_IDS: [KeyAliases; 3] = ["id", "input_field_ids", "output_field_ids"];
const INDEX_KEYS: [KeyAliases; 5] = ["fieldName", "indexName", "indexType", "metricType", "params"];

/// Reads a whole file for a collection called `name`.
pub fn read(file: &SchemaEntry, name: &str, warnings: &mut Vec<String>) -> Result<CollectionSpec, String> {
    let mut reader = Reader { warnings, entries: BTreeMap::new(), spec: CollectionSpec::default() };
    reader.collect_entries(file)?;
    name.clone_into(&mut reader.spec.schema.name);
    reader.check_response_code()?;
    reader.read_fields()?;
    for (key, entry) in reader.entries.clone() {
        reader.apply_key(key, &entry)?;
    }
    reader.check_outputs()?;
    Ok(reader.spec)
}

struct Reader<'a> {
    warnings: &'a mut Vec<String>,
    /// The unprocessed entries from all nesting levels, by canonical key.
    entries: BTreeMap<&'static str, SchemaEntry>,
    spec: CollectionSpec,
}

impl Reader<'_> {
    fn collect_entries(&mut self, object: &SchemaEntry) -> Result<(), String> {
        let hidden = [&RARE_KEYS[..], &PROPERTIES[..], &QUICK_SETUP_KEYS[..], &READ_ONLY_KEYS[..]].concat();
        let mut entries = object.object(&KEYS, &hidden)?;
        let inner = ["data", "schema", "params"].map(|key| entries.remove(key));
        for (key, entry) in entries {
            let existing = self.entries.entry(key).or_insert_with(|| entry.clone());
            if existing.value != entry.value {
                return Err(entry.message(&format!("contradicts {}", existing.path)));
            }
        }
        for entry in inner.iter().flatten() {
            self.collect_entries(entry)?;
        }
        Ok(())
    }

    fn is_describe_output(&self) -> bool {
        self.entries.contains_key("id")
    }

    fn check_response_code(&mut self) -> Result<(), String> {
        match self.entries.remove("code") {
            Some(code) if !matches!(code.integer(), Ok(0 | 200)) => {
                Err(code.message(&format!("{} means that Milvus answered with an error", code.value)))
            }
            _ => Ok(()),
        }
    }

    fn read_fields(&mut self) -> Result<(), String> {
        let fields = match self.entries.remove("fields") {
            Some(fields) => fields,
            None => self.quick_setup()?,
        };
        for entry in fields.items("field")? {
            field::add(&mut self.spec.schema, entry, self.warnings)?;
        }
        if let Some(functions) = self.entries.remove("functions") {
            for entry in functions.items("function")? {
                self.spec.schema.functions.push(read_function(&entry)?);
            }
        }
        Ok(())
    }

    /// Returns the two fields of REST's quick setup, and declares its index.
    fn quick_setup(&mut self) -> Result<SchemaEntry, String> {
        let dimension = self.entries.remove("dimension").ok_or("the key fields is missing")?.integer()?;
        let max_length = self.entries.remove("max_length").map(|entry| entry.value);
        let mut text = |key: &str, default: &str| self.entries.remove(key).map_or(Ok(default.to_owned()), |e| e.text());
        let key = text("primaryFieldName", "id")?;
        let key_type = text("idType", "Int64")?;
        let vector = text("vectorFieldName", "vector")?;
        let metric = text("metricType", "COSINE")?;
        let value = json!([
            {"name": key, "type": key_type, "is_primary": true, "max_length": max_length},
            {"name": vector, "type": "FloatVector", "dim": dimension},
        ]);
        self.spec.schema.enable_dynamic_field = !self.entries.contains_key("dynamic_field");
        self.spec.indexes.push(CreateFieldIndexRequest {
            field_name: vector.clone(),
            index_name: vector,
            params: [(METRIC_TYPE.to_owned(), metric)].into(),
            ..Default::default()
        });
        Ok(SchemaEntry { path: String::new(), value })
    }

    fn apply_key(&mut self, key: &'static str, entry: &SchemaEntry) -> Result<(), String> {
        let from_describe = self.is_describe_output();
        let spec = &mut self.spec;
        match key {
            "description" => spec.schema.description = entry.text()?,
            "dynamic_field" => spec.schema.enable_dynamic_field |= entry.boolean()?,
            "auto_id" => {
                let is_on = entry.boolean()?;
                for field in spec.schema.fields.iter_mut().filter(|field| field.is_primary_key) {
                    field.auto_id |= is_on;
                }
            }
            "struct_fields" => {
                for item in entry.items("field")? {
                    field::add(&mut spec.schema, item, self.warnings)?;
                }
            }
            "structs" => {
                for item in entry.items("struct")? {
                    field::update_struct(&mut spec.schema, &item, self.warnings)?;
                }
            }
            "shards" => spec.shards = Some(entry.integer()?.try_into().map_err(|_| entry.message("too many"))?),
            "partitions" if spec.schema.fields.iter().any(|field| field.is_partition_key) => {
                spec.partitions = Some(entry.integer()?);
            }
            "partitions" if !from_describe => return Err(entry.message("has no effect without a partition key")),
            "consistency" => spec.consistency = ConsistencyLevel::try_from(entry.enum_value(consistency_name)?).ok(),
            "properties" => {
                let is_copied =
                    |(key, _): &(String, String)| !from_describe || !STATE_PROPERTIES.contains(&key.as_str());
                spec.properties.extend(entry.pairs()?.into_iter().filter(is_copied));
            }
            "indexParams" => self.read_indexes(entry)?,
            "database" if !from_describe => spec.database = Some(entry.text()?).filter(|name| !name.is_empty()),
            "name" if !from_describe && entry.text()? != spec.schema.name => {
                self.warnings.push(entry.message("has no effect: the command names the collection"));
            }
            "enable_namespace" if entry.boolean()? => return Err(entry.message("Roost does not support namespaces")),
            "aliases" | "indexes" if entry.value != json!([]) => {
                self.warnings.push(entry.message("they are not created with the collection"));
            }
            _ if find_key(key, &PROPERTIES).is_some() => _ = spec.properties.insert(key.to_owned(), entry.scalar()?),
            _ if find_key(key, &QUICK_SETUP_KEYS).is_some() => return Err(entry.message("has no effect beside fields")),
            _ if find_key(key, &READ_ONLY_KEYS).is_some() && !from_describe => {
                return Err(entry.message("has no effect on a new collection"));
            }
            _ => {}
        }
        Ok(())
    }

    fn read_indexes(&mut self, list: &SchemaEntry) -> Result<(), String> {
        for entry in list.items("the index of")? {
            let entries = entry.object(&INDEX_KEYS, &[])?;
            let mut params = entries.get("params").map(SchemaEntry::pairs).transpose()?.unwrap_or_default();
            for (key, param) in [("indexType", INDEX_TYPE), ("metricType", METRIC_TYPE)] {
                let text = text_or_empty(&entries, key)?;
                if !text.is_empty() && params.insert(param.to_owned(), text.clone()).is_some_and(|old| old != text) {
                    return Err(entry.message(&format!("{key} contradicts {param} in params")));
                }
            }
            self.spec.indexes.push(CreateFieldIndexRequest {
                field_name: required(&entries, "fieldName", &entry)?.text()?,
                index_name: text_or_empty(&entries, "indexName")?,
                params: params.into_iter().collect(),
                ..Default::default()
            });
        }
        Ok(())
    }

    /// Rejects a field marked as a function output that no function produces. The server would ignore the mark.
    fn check_outputs(&self) -> Result<(), String> {
        let schema = &self.spec.schema;
        for field in schema.fields.iter().filter(|field| field.is_function_output) {
            if !schema.functions.iter().any(|function| function.output_field_names.contains(&field.name)) {
                return Err(format!("field {}: no function has it as its output", field.name));
            }
        }
        Ok(())
    }
}

fn consistency_name(number: i32) -> Option<&'static str> {
    ConsistencyLevel::try_from(number).ok().map(|level| level.as_str_name())
}

fn function_name(number: i32) -> Option<&'static str> {
    FunctionType::try_from(number).ok().filter(|kind| *kind != FunctionType::Unknown).map(|kind| kind.as_str_name())
}

fn read_function(entry: &SchemaEntry) -> Result<FunctionSchema, String> {
    let entries = entry.object(&FUNCTION_KEYS, &FUNCTION_IDS)?;
    Ok(FunctionSchema {
        name: required(&entries, "name", entry)?.text()?,
        description: text_or_empty(&entries, "description")?,
        r#type: required(&entries, "type", entry)?.enum_value(function_name)?,
        input_field_names: required(&entries, "inputs", entry)?.names()?,
        output_field_names: required(&entries, "outputs", entry)?.names()?,
        params: property::to_pairs(entries.get("params").map(SchemaEntry::pairs).transpose()?.unwrap_or_default()),
        ..FunctionSchema::default()
    })
}
