//! Reads the declaration of a collection from a file: in Roost's own form, which `collection describe -o json` prints,
//! as a schema or description of pymilvus, or as a request or answer of Milvus' REST API.
//!
//! The forms differ mostly in the names of their keys, so one reader takes all of them, and any mixture.

mod collection;
mod entry;
mod field;
mod first_form;
mod syntax;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::Path;

use super::exit::Failure;
use super::output::warn;
use entry::{Entry, Remarks};
use roost_core::client::data::CreateFieldIndexRequest;
use roost_core::pb::common::ConsistencyLevel;
use roost_core::pb::schema::CollectionSchema;

pub use field::shown_default;

pub const FORM: &str = "\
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

/// What a file says about a collection.
#[derive(Debug, Default, PartialEq)]
pub struct Declaration {
    pub schema: CollectionSchema,
    pub database: Option<String>,
    pub shards: Option<i32>,
    pub consistency: Option<ConsistencyLevel>,
    pub partitions: Option<i64>,
    pub properties: BTreeMap<String, String>,
    /// Without the names of the database and the collection.
    pub indexes: Vec<CreateFieldIndexRequest>,
}

/// Reads the declaration of a collection called `name`, and prints the warnings about it.
pub fn read(path: &Path, name: &str) -> Result<Declaration, Failure> {
    let about = |what: &str| format!("{}: {}", path.display(), what.replace(char::is_control, " "));
    let text = roost_core::config::read_text(path).map_err(|error| Failure::Usage(about(&error.to_string())))?;
    let (declared, warnings) = parse(&text, name).map_err(|why| Failure::Usage(about(&why)))?;
    warnings.iter().for_each(|warning| warn(&about(warning)));
    Ok(declared)
}

/// Returns the declaration and the warnings.
fn parse(text: &str, name: &str) -> Result<(Declaration, Vec<String>), String> {
    let document = syntax::parse(text)?;
    let mut remarks = Remarks { is_lenient: first_form::matches(text), warnings: Vec::new() };
    document.repeated.into_iter().try_for_each(|why| remarks.refuse(why))?;
    let declared = collection::read(&Entry { place: String::new(), value: document.value }, name, &mut remarks)?;
    Ok((declared, remarks.warnings))
}
