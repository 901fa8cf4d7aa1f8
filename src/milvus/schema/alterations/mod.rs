//! Validates changes to the properties, fields and functions of an existing collection, before they are proposed to
//! Raft. The checks and error messages follow Milvus.

mod field;
mod function;

use roost_state_machine::error::Rejection;
use roost_state_machine::limits::{Limits, MAX_NAME_BYTES, MAX_PROPERTIES, MAX_SCHEMA_BYTES, MilvusDialect};
use roost_state_machine::pb::common::KeyValuePair;
use roost_state_machine::pb::milvus::{AlterCollectionFieldRequest, AlterCollectionRequest};
use roost_state_machine::pb::schema::CollectionSchema;
use roost_state_machine::state::catalog::param_key::{ISOLATION, MMAP, NAMESPACE_SHARDING, REPLICATE_ID};
use roost_state_machine::state::catalog::property_key::{DESCRIPTION, DYNAMIC_FIELD, INSERT_AUTO_ID, LAZY_LOAD};
use roost_state_machine::state::{check_not_reserved, check_ttl};

use super::{names, params, properties, times, unsupported};

pub use field::{SchemaAction, check_altered_analyzer, parse_schema_action, prepare_new_field, prepare_new_struct};
pub use function::{check_function_change, check_function_request, prepare_function_field, retired_function_rpc_error};

const NAMESPACE_MODE: &str = "namespace.mode";
const CIPHER_KEYS: [&str; 3] = ["cipher.enabled", "cipher.ezID", "cipher.key"];

/// The collection that an AlterCollection request changes.
#[derive(Debug)]
pub struct AlterTarget<'a> {
    pub schema: &'a CollectionSchema,
    pub properties: &'a [KeyValuePair],
    pub loaded: bool,
    /// The name of a vector field that has an index.
    pub indexed_vector: Option<&'a str>,
}

/// The change that AlterCollection requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Alteration {
    /// Sets properties, and the settings that clients send as properties.
    Set {
        properties: Vec<(String, String)>,
        description: Option<String>,
        /// A `ConsistencyLevel`.
        consistency: Option<i32>,
    },
    /// Deletes properties.
    Delete(Vec<String>),
    /// Adds or drops the dynamic field.
    DynamicField { enable: bool },
}

/// Rejects a request that both sets and deletes properties.
pub fn check_set_or_delete(req: &AlterCollectionRequest) -> Result<(), Rejection> {
    if req.properties.is_empty() || req.delete_keys.is_empty() {
        Ok(())
    } else {
        Err(Rejection::invalid("cannot provide both DeleteKeys and ExtraParams"))
    }
}

/// Validates a request like Milvus' proxy, after [`check_set_or_delete`].
pub fn check_alteration(
    req: &AlterCollectionRequest,
    target: &AlterTarget<'_>,
    limits: &Limits,
) -> Result<(), Rejection> {
    let AlterCollectionRequest { collection_name: name, properties: set, delete_keys: deleted, .. } = req;
    let loaded_error = |detail: String| Err(Rejection::CollectionLoaded { collection: name.clone(), detail });
    let is_v3 = limits.dialect.is_v3();
    let is_mmap = |key: &str| key == MMAP || (key == LAZY_LOAD && !is_v3);
    if target.loaded && set.iter().any(|pair| is_mmap(&pair.key)) {
        return loaded_error("can not alter mmap properties if collection loaded".to_owned());
    }
    if target.loaded && set.iter().any(|pair| properties::is_warmup(&pair.key)) {
        return loaded_error("can not alter warmup properties if collection loaded".to_owned());
    }
    for pair in set.iter().filter(|pair| pair.key == DESCRIPTION && pair.value != target.schema.description) {
        names::check_description(&pair.value, limits)?;
    }
    let allows_ids = params::get(set, INSERT_AUTO_ID).and_then(params::parse_bool).unwrap_or(false);
    if allows_ids && !target.schema.fields.iter().any(|field| field.is_primary_key && field.auto_id) {
        return Err(Rejection::invalid(format!("the value for {INSERT_AUTO_ID} must be false when autoID is false")));
    }
    times::check_zone(set)?;
    properties::check_ttl(set)?;
    if is_v3 {
        check_ttl(target.schema, target.properties, set)?;
    }
    properties::check_warmups(set, limits.dialect)?;
    let needs_release = |key: &&String| is_mmap(key) || properties::is_warmup(key);
    if let Some(key) = deleted.iter().find(needs_release).filter(|_| target.loaded) {
        let key = if key == MMAP { "mmap" } else { key };
        return loaded_error(format!("can not delete {key} properties if collection loaded"));
    }
    check_index_layout(req, target)?;
    match params::get(set, REPLICATE_ID).filter(|_| !is_v3) {
        Some(_) => Err(Rejection::invalid(format!("can't set the {REPLICATE_ID} property"))),
        None => Ok(()),
    }
}

/// Checks the properties that determine the vector index layout. They cannot change while a vector index exists.
fn check_index_layout(req: &AlterCollectionRequest, target: &AlterTarget<'_>) -> Result<(), Rejection> {
    let AlterCollectionRequest { collection_name: name, properties: set, delete_keys: deleted, .. } = req;
    let is_deleted = |key: &str| deleted.iter().any(|other| other == key);
    let has_key = target.schema.fields.iter().any(|field| field.is_partition_key);
    let was_isolated = properties::parse_isolation(target.properties, name, true).unwrap_or(false);
    let is_isolated = match params::get(set, ISOLATION) {
        Some(_) => properties::parse_isolation(set, name, has_key)?,
        None => was_isolated && !is_deleted(ISOLATION),
    };
    let mode = params::get(target.properties, properties::QUERY_MODE).unwrap_or_default();
    let new_mode = match params::get(set, properties::QUERY_MODE) {
        Some(new_mode) => {
            properties::check_query_mode(set)?;
            new_mode
        }
        None if is_deleted(properties::QUERY_MODE) => "",
        None => mode,
    };
    let changed = match () {
        () if is_isolated != was_isolated => "partition key isolation mode",
        () if new_mode != mode => properties::QUERY_MODE,
        () => return Ok(()),
    };
    let Some(field) = target.indexed_vector else { return Ok(()) };
    let detail =
        format!("can not alter {changed} if the collection already has a vector index. Please drop the index first");
    Err(Rejection::IndexConflict { index: field.to_owned(), detail })
}

/// Validates a request like Milvus' RootCoord, and returns the requested change.
pub fn parse_alteration(req: &AlterCollectionRequest, dialect: MilvusDialect) -> Result<Alteration, Rejection> {
    let AlterCollectionRequest { properties: pairs, delete_keys, .. } = req;
    if pairs.is_empty() && delete_keys.is_empty() {
        return Err(Rejection::invalid("no properties or delete keys provided"));
    }
    if !pairs.is_empty() && !delete_keys.is_empty() {
        return Err(Rejection::invalid("can not provide properties and deletekeys at the same time"));
    }
    let touches = |key: &str| pairs.iter().any(|pair| pair.key == key) || delete_keys.iter().any(|other| other == key);
    if CIPHER_KEYS.into_iter().any(touches) {
        return Err(Rejection::invalid("can not alter cipher related properties"));
    }
    if delete_keys.len() > MAX_PROPERTIES || delete_keys.iter().any(|key| key.len() > MAX_SCHEMA_BYTES) {
        let detail = format!("{} keys to delete, at most {MAX_PROPERTIES}", delete_keys.len());
        return Err(Rejection::ParameterTooLarge { detail });
    }
    if delete_keys.iter().any(|key| key == DYNAMIC_FIELD) {
        return Err(Rejection::invalid(format!(
            "cannot delete key {DYNAMIC_FIELD}, dynamic field schema could support set to true/false"
        )));
    }
    unsupported::check_properties(pairs, dialect)?;
    if dialect.is_v3() {
        check_not_reserved(pairs.iter().map(|pair| &pair.key), delete_keys)?;
        check_namespace_keys(req)?;
    }
    if pairs.is_empty() {
        return Ok(Alteration::Delete(delete_keys.clone()));
    }
    times::check_zone(pairs)?;
    if let Some(value) = params::get(pairs, DYNAMIC_FIELD) {
        // Milvus 2.6 prints the value of the first property, whichever it is.
        let reported = pairs.first().filter(|_| !dialect.is_v3()).map_or(value, |pair| pair.value.as_str());
        let invalid = || Rejection::invalid(format!("invalid dynamic schema property value: {reported}"));
        let enable = params::parse_bool(value).ok_or_else(invalid)?;
        if pairs.len() != 1 {
            return Err(Rejection::invalid("cannot alter dynamic schema with other properties at the same time"));
        }
        return Ok(Alteration::DynamicField { enable });
    }
    let mut set = properties::normalize(pairs)?;
    let consistency = properties::take_consistency(&mut set);
    let description = set.iter().position(|(key, _)| key == DESCRIPTION).map(|index| set.remove(index).1);
    Ok(Alteration::Set { properties: set, description, consistency })
}

/// In Milvus 3.0, namespace properties are immutable after creation, and their keys are rejected in the wrong case.
fn check_namespace_keys(req: &AlterCollectionRequest) -> Result<(), Rejection> {
    const IMMUTABLE: &str = "namespace mode is immutable after collection creation";
    let set = req.properties.iter().map(|pair| ("alter", pair.key.as_str()));
    for (verb, key) in set.chain(req.delete_keys.iter().map(|key| ("delete", key.as_str()))) {
        let exact = [NAMESPACE_SHARDING, NAMESPACE_MODE].into_iter().find(|other| other.eq_ignore_ascii_case(key));
        return Err(Rejection::invalid(match (exact, verb) {
            (None, _) => continue,
            (Some(exact), _) if exact != key => format!("invalid property key {key:?}, did you mean {exact:?}?"),
            (Some(NAMESPACE_SHARDING), _) => format!("cannot {verb} {key} after collection creation"),
            (_, "alter") => format!("cannot alter {key} via alter_collection_properties; {IMMUTABLE}"),
            _ => format!("cannot delete {key}; {IMMUTABLE}"),
        }));
    }
    Ok(())
}

/// Checks only the size limits of the request. The state machine decides whether the change is allowed.
pub fn check_alter_field_size(req: &AlterCollectionFieldRequest) -> Result<(), Rejection> {
    if req.field_name.len() > MAX_NAME_BYTES {
        return Err(Rejection::invalid("field does not exist in collection: its name is too long"));
    }
    let pairs = req.properties.iter().map(|KeyValuePair { key, value }| key.len().saturating_add(value.len()));
    let bytes = pairs.chain(req.delete_keys.iter().map(String::len)).fold(0, usize::saturating_add);
    let count = req.properties.len().saturating_add(req.delete_keys.len());
    if count > MAX_PROPERTIES || bytes > MAX_SCHEMA_BYTES {
        let detail = format!("{count} parameters of {bytes} bytes, at most {MAX_PROPERTIES} of {MAX_SCHEMA_BYTES}");
        return Err(Rejection::ParameterTooLarge { detail });
    }
    Ok(())
}

#[cfg(test)]
mod tests;
