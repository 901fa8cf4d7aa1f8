//! The keys of a schema file that concern the whole collection, its functions and its indexes. REST puts some of them
//! into `schema`, `params` or `data`; each is read wherever it stands.

use std::collections::BTreeMap;

use serde_json::json;

use super::entry::{Entry, Names, Remarks, known, required, text_or_empty};
use super::{Declaration, field};
use crate::property;
use roost_core::client::data::CreateFieldIndexRequest;
use roost_core::pb::common::ConsistencyLevel;
use roost_core::pb::schema::{FunctionSchema, FunctionType};
use roost_core::state::param_key::{INDEX_TYPE, ISOLATION, MAX_FIELD_ID, METRIC_TYPE, MMAP, REPLICATE_ID, TTL_FIELD};

const KEYS: [Names; 14] = [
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
const RARE_KEYS: [Names; 8] =
    ["structs", "name|collection_name", "id|collection_id", "data", "code", "enable_namespace", "aliases", "indexes"];
/// The properties that REST has in `params`.
const PROPERTIES: [Names; 8] = [
    "collection.ttl.seconds|ttlSeconds",
    TTL_FIELD,
    ISOLATION,
    MMAP,
    "warmup.scalarField",
    "warmup.scalarIndex",
    "warmup.vectorField",
    "warmup.vectorIndex",
];
/// REST's quick setup, which has these in place of fields.
const QUICK: [Names; 6] = ["dimension", "idType", "metricType", "primaryFieldName", "vectorFieldName", "max_length"];
/// What a description says about the existing collection, and no new one can be given.
const FACTS: [Names; 14] = [
    "database_id",
    "created_by",
    "revision",
    "state",
    "load",
    "load_percent",
    "replicas",
    "schema_version",
    "created_timestamp",
    "updated_timestamp|update_timestamp",
    "virtual_channels",
    "physical_channels",
    "consistency_level_name",
    "message",
];
/// Properties that are the state of the existing collection.
const STATES: [&str; 4] = ["collection.on.truncating", MAX_FIELD_ID, REPLICATE_ID, "replicate.endTS"];
const FUNCTION_KEYS: [Names; 6] =
    ["name", "type|function_type", "inputs|input_field_names", "outputs|output_field_names", "params", "description"];
/// The server assigns them.
const FUNCTION_IDS: [Names; 3] = ["id", "input_field_ids", "output_field_ids"];
const INDEX_KEYS: [Names; 5] = ["fieldName", "indexName", "indexType", "metricType", "params"];

/// Reads a whole file for a collection called `name`.
pub fn read(file: &Entry, name: &str, remarks: &mut Remarks) -> Result<Declaration, String> {
    let mut reader = Reader { remarks, found: BTreeMap::new(), declared: Declaration::default() };
    reader.gather(file)?;
    name.clone_into(&mut reader.declared.schema.name);
    reader.check_answer()?;
    reader.read_fields()?;
    for (key, entry) in reader.found.clone() {
        if let Err(why) = reader.set(key, &entry) {
            reader.remarks.refuse(why)?;
        }
    }
    reader.check_outputs()?;
    Ok(reader.declared)
}

struct Reader<'a> {
    remarks: &'a mut Remarks,
    /// The keys of all levels that are not read yet.
    found: BTreeMap<&'static str, Entry>,
    declared: Declaration,
}

impl Reader<'_> {
    fn gather(&mut self, object: &Entry) -> Result<(), String> {
        let others = [&RARE_KEYS[..], &PROPERTIES[..], &QUICK[..], &FACTS[..]].concat();
        let mut found = object.object(&KEYS, &others, self.remarks)?;
        let inner = ["data", "schema", "params"].map(|key| found.remove(key));
        for (key, entry) in found {
            let earlier = self.found.entry(key).or_insert_with(|| entry.clone());
            if earlier.value != entry.value {
                self.remarks.refuse(entry.says(&format!("contradicts {}", earlier.place)))?;
            }
        }
        for entry in inner.iter().flatten() {
            if let Err(why) = self.gather(entry) {
                self.remarks.refuse(why)?;
            }
        }
        Ok(())
    }

    /// Whether the file describes an existing collection.
    fn is_description(&self) -> bool {
        self.found.contains_key("id")
    }

    fn check_answer(&mut self) -> Result<(), String> {
        match self.found.remove("code") {
            Some(code) if !matches!(code.integer(), Ok(0 | 200)) => {
                self.remarks.refuse(code.says(&format!("{} means that Milvus answered with an error", code.value)))
            }
            _ => Ok(()),
        }
    }

    fn read_fields(&mut self) -> Result<(), String> {
        let fields = match self.found.remove("fields") {
            Some(fields) => fields,
            None => self.quick_setup()?,
        };
        for entry in fields.items("field")? {
            field::add(&mut self.declared.schema, entry, self.remarks)?;
        }
        if let Some(functions) = self.found.remove("functions") {
            for entry in functions.items("function")? {
                self.declared.schema.functions.push(function(&entry, self.remarks)?);
            }
        }
        Ok(())
    }

    /// Returns the two fields of REST's quick setup, and declares its index.
    fn quick_setup(&mut self) -> Result<Entry, String> {
        let dimension = self.found.remove("dimension").ok_or("the key fields is missing")?.integer()?;
        let max_length = self.found.remove("max_length").map(|entry| entry.value);
        let mut text = |key: &str, default: &str| self.found.remove(key).map_or(Ok(default.to_owned()), |it| it.text());
        let key = text("primaryFieldName", "id")?;
        let key_type = text("idType", "Int64")?;
        let vector = text("vectorFieldName", "vector")?;
        let metric = text("metricType", "COSINE")?;
        let value = json!([
            {"name": key, "type": key_type, "is_primary": true, "max_length": max_length},
            {"name": vector, "type": "FloatVector", "dim": dimension},
        ]);
        self.declared.schema.enable_dynamic_field = !self.found.contains_key("dynamic_field");
        self.declared.indexes.push(CreateFieldIndexRequest {
            field_name: vector.clone(),
            index_name: vector,
            params: [(METRIC_TYPE.to_owned(), metric)].into(),
            ..Default::default()
        });
        Ok(Entry { place: String::new(), value })
    }

    fn set(&mut self, key: &'static str, entry: &Entry) -> Result<(), String> {
        let is_description = self.is_description();
        let declared = &mut self.declared;
        match key {
            "description" => declared.schema.description = entry.text()?,
            "dynamic_field" => declared.schema.enable_dynamic_field |= entry.switch()?,
            "auto_id" => {
                let is_on = entry.switch()?;
                let keys = declared.schema.fields.iter_mut().filter(|field| field.is_primary_key);
                keys.for_each(|field| field.auto_id |= is_on);
            }
            "struct_fields" => {
                for item in entry.items("field")? {
                    field::add(&mut declared.schema, item, self.remarks)?;
                }
            }
            "structs" => {
                for item in entry.items("struct")? {
                    field::complete_struct(&mut declared.schema, &item, self.remarks)?;
                }
            }
            "shards" => declared.shards = Some(entry.integer()?.try_into().map_err(|_| entry.says("too many"))?),
            "partitions" if declared.schema.fields.iter().any(|field| field.is_partition_key) => {
                declared.partitions = Some(entry.integer()?);
            }
            "partitions" if !is_description => return Err(entry.says("has no effect without a partition key")),
            "consistency" => declared.consistency = ConsistencyLevel::try_from(entry.word(consistency_name)?).ok(),
            "properties" => {
                let is_copied = |(key, _): &(String, String)| !is_description || !STATES.contains(&key.as_str());
                declared.properties.extend(entry.pairs()?.into_iter().filter(is_copied));
            }
            "indexParams" => self.read_indexes(entry)?,
            "database" if !is_description => declared.database = Some(entry.text()?).filter(|name| !name.is_empty()),
            "name" if !is_description && entry.text()? != declared.schema.name => {
                self.remarks.warnings.push(entry.says("has no effect: the command names the collection"));
            }
            "enable_namespace" if entry.switch()? => return Err(entry.says("Roost does not support namespaces")),
            "aliases" | "indexes" if entry.value != json!([]) => {
                self.remarks.warnings.push(entry.says("they are not created with the collection"));
            }
            _ if known(key, &PROPERTIES).is_some() => _ = declared.properties.insert(key.to_owned(), entry.scalar()?),
            _ if known(key, &QUICK).is_some() => return Err(entry.says("has no effect beside fields")),
            _ if known(key, &FACTS).is_some() && !is_description => {
                return Err(entry.says("has no effect on a new collection"));
            }
            _ => {}
        }
        Ok(())
    }

    fn read_indexes(&mut self, list: &Entry) -> Result<(), String> {
        for entry in list.items("the index of")? {
            let found = entry.object(&INDEX_KEYS, &[], self.remarks)?;
            let mut params = found.get("params").map(Entry::pairs).transpose()?.unwrap_or_default();
            for (key, param) in [("indexType", INDEX_TYPE), ("metricType", METRIC_TYPE)] {
                let text = text_or_empty(&found, key)?;
                if !text.is_empty() && params.insert(param.to_owned(), text.clone()).is_some_and(|own| own != text) {
                    return Err(entry.says(&format!("{key} contradicts {param} in params")));
                }
            }
            self.declared.indexes.push(CreateFieldIndexRequest {
                field_name: required(&found, "fieldName", &entry)?.text()?,
                index_name: text_or_empty(&found, "indexName")?,
                params: params.into_iter().collect(),
                ..Default::default()
            });
        }
        Ok(())
    }

    /// The server marks the outputs itself, and ignores other marks.
    fn check_outputs(&mut self) -> Result<(), String> {
        let schema = &self.declared.schema;
        for field in schema.fields.iter().filter(|field| field.is_function_output) {
            if !schema.functions.iter().any(|function| function.output_field_names.contains(&field.name)) {
                self.remarks.refuse(format!("field {}: no function has it as its output", field.name))?;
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

fn function(entry: &Entry, remarks: &mut Remarks) -> Result<FunctionSchema, String> {
    let found = entry.object(&FUNCTION_KEYS, &FUNCTION_IDS, remarks)?;
    Ok(FunctionSchema {
        name: required(&found, "name", entry)?.text()?,
        description: text_or_empty(&found, "description")?,
        r#type: required(&found, "type", entry)?.word(function_name)?,
        input_field_names: required(&found, "inputs", entry)?.names()?,
        output_field_names: required(&found, "outputs", entry)?.names()?,
        params: property::pairs(found.get("params").map(Entry::pairs).transpose()?.unwrap_or_default()),
        ..FunctionSchema::default()
    })
}
