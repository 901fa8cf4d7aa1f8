//! Reads a collection definition from a file. Accepts Roost's own format, which `collection describe -o json` prints, a
//! pymilvus schema or description, and a request or response of Milvus' REST API.
//!
//! The formats differ mostly in their key names, so one reader handles all of them, even when mixed.

mod collection;
mod entry;
mod field;
mod syntax;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::Path;

use entry::SchemaEntry;
use roost_cluster::client::data::CreateFieldIndexRequest;
use roost_state_machine::pb::common::ConsistencyLevel;
use roost_state_machine::pb::schema::CollectionSchema;

use super::exit::CtlError;
use super::output::warn;

pub use field::default_to_json;

pub const FORMAT_HELP: &str = "\
FILE is JSON: {\"description\": text, \"dynamic_field\": bool,
  \"fields\": [{\"name\", \"type\": Int64, VarChar, FloatVector..., \"element_type\": of an Array, \"description\",
    \"attributes\": [primary key | auto id | partition key | clustering key | nullable], \"params\": {key: value},
    \"default\": value, \"fields\": the members of an Array of Struct}],
  \"functions\": [{\"name\", \"type\": BM25, TextEmbedding..., \"inputs\": [field], \"outputs\": [field],
    \"params\": {key: value}}],
  \"shards\", \"partitions\", \"consistency\", \"properties\": {key: value},
  \"indexParams\": [{\"fieldName\", \"indexName\", \"indexType\", \"metricType\", \"params\": {key: value}}]}
Only the names and types of fields are required. `collection describe -o json` prints a valid file.
Also valid: pymilvus' schema.to_dict() and describe_collection(), and REST's create request and describe answer.
Options override the file.";

/// A collection as a schema file defines it.
#[derive(Debug, Default, PartialEq)]
pub struct CollectionSpec {
    pub schema: CollectionSchema,
    pub database: Option<String>,
    pub shards: Option<i32>,
    pub consistency: Option<ConsistencyLevel>,
    pub partitions: Option<i64>,
    pub properties: BTreeMap<String, String>,
    /// The index requests, with the database and collection names left empty.
    pub indexes: Vec<CreateFieldIndexRequest>,
}

/// Reads the definition of a collection called `name`, and prints any warnings.
pub fn read(path: &Path, name: &str) -> Result<CollectionSpec, CtlError> {
    let with_path = |message: &str| format!("{}: {}", path.display(), message.replace(char::is_control, " "));
    let text = roost_config::read_text(path).map_err(|error| CtlError::Usage(with_path(&error.to_string())))?;
    let (spec, warnings) = parse(&text, name).map_err(|reason| CtlError::Usage(with_path(&reason)))?;
    for warning in &warnings {
        warn(&with_path(warning));
    }
    Ok(spec)
}

fn parse(text: &str, name: &str) -> Result<(CollectionSpec, Vec<String>), String> {
    let file = SchemaEntry { path: String::new(), value: syntax::parse(text)? };
    let mut warnings = Vec::new();
    let spec = collection::read(&file, name, &mut warnings)?;
    Ok((spec, warnings))
}
