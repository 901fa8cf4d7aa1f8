//! Validation of changes to an existing collection: its properties, fields and functions. The collection's kind never
//! changes, so the result is still valid when the log applies the change.

mod field;
mod function;

use crate::error::Rejection;
use crate::limits::{Dialect, Limits, MAX_NAME_BYTES, MAX_PROPERTIES, MAX_SCHEMA_BYTES};
use crate::pb::common::KeyValuePair;
use crate::pb::milvus::{AlterCollectionFieldRequest, AlterCollectionRequest};
use crate::pb::schema::CollectionSchema;
use crate::state::param_key::{ISOLATION, MMAP, NAMESPACE_SHARDING, REPLICATE_ID};
use crate::state::{check_expiry, check_unreserved};

use super::{names, params, properties, times, unsupported};

pub use field::{SchemaAction, added_field, added_struct, check_altered_analyzer, schema_action};
pub use function::{changed_functions, function_change_is_retired, named_function};

/// Sent as a property, but stored in the schema.
const DESCRIPTION: &str = "collection.description";
/// A change of the schema that is sent as a property.
const DYNAMIC_FIELD: &str = "dynamicfield.enabled";
/// Allowed only if the server generates the primary keys.
const INSERT_AUTO_ID: &str = "allow_insert_auto_id";
/// Milvus 3.0 gives it no meaning.
const LAZY_LOAD: &str = "lazyload.enabled";
const NAMESPACE_MODE: &str = "namespace.mode";
const CIPHER: [&str; 3] = ["cipher.enabled", "cipher.ezID", "cipher.key"];

/// The collection that an AlterCollection request changes.
#[derive(Debug)]
pub struct Altered<'a> {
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

/// A request either sets or deletes properties.
pub fn sets_or_deletes(req: &AlterCollectionRequest) -> Result<(), Rejection> {
    match req.properties.is_empty() || req.delete_keys.is_empty() {
        true => Ok(()),
        false => Err(Rejection::invalid("cannot provide both DeleteKeys and ExtraParams")),
    }
}

/// Validates a request like Milvus' proxy, after [`sets_or_deletes`].
pub fn check_alteration(req: &AlterCollectionRequest, altered: &Altered<'_>, limits: &Limits) -> Result<(), Rejection> {
    let AlterCollectionRequest { collection_name: name, properties: set, delete_keys: deleted, .. } = req;
    let in_memory = |detail: String| Err(Rejection::CollectionLoaded { collection: name.clone(), detail });
    let is_3 = limits.dialect.is_3();
    let is_mmap = |key: &str| key == MMAP || (key == LAZY_LOAD && !is_3);
    if altered.loaded && set.iter().any(|pair| is_mmap(&pair.key)) {
        return in_memory("can not alter mmap properties if collection loaded".to_owned());
    }
    if altered.loaded && set.iter().any(|pair| properties::is_warmup(&pair.key)) {
        return in_memory("can not alter warmup properties if collection loaded".to_owned());
    }
    for pair in set.iter().filter(|pair| pair.key == DESCRIPTION && pair.value != altered.schema.description) {
        names::description(&pair.value, limits)?;
    }
    let own_ids = params::get(set, INSERT_AUTO_ID).and_then(params::switch).unwrap_or(false);
    if own_ids && !altered.schema.fields.iter().any(|field| field.is_primary_key && field.auto_id) {
        return Err(Rejection::invalid(format!("the value for {INSERT_AUTO_ID} must be false when autoID is false")));
    }
    times::check_zone(set)?;
    properties::check_ttl(set)?;
    if is_3 {
        check_expiry(altered.schema, altered.properties, set)?;
    }
    properties::check_warmups(set, limits.dialect)?;
    let frozen = |key: &&String| is_mmap(key) || properties::is_warmup(key);
    if let Some(key) = deleted.iter().find(frozen).filter(|_| altered.loaded) {
        let key = if key == MMAP { "mmap" } else { key };
        return in_memory(format!("can not delete {key} properties if collection loaded"));
    }
    check_layout(req, altered)?;
    match params::get(set, REPLICATE_ID).filter(|_| !is_3) {
        Some(_) => Err(Rejection::invalid(format!("can't set the {REPLICATE_ID} property"))),
        None => Ok(()),
    }
}

/// Checks the properties on which the layout of vector indexes depends. They are fixed while there is one.
fn check_layout(req: &AlterCollectionRequest, altered: &Altered<'_>) -> Result<(), Rejection> {
    let AlterCollectionRequest { collection_name: name, properties: set, delete_keys: deleted, .. } = req;
    let is_deleted = |key: &str| deleted.iter().any(|own| own == key);
    let has_key = altered.schema.fields.iter().any(|field| field.is_partition_key);
    let isolated = properties::isolation(altered.properties, name, true).unwrap_or(false);
    let isolates = match params::get(set, ISOLATION) {
        Some(_) => properties::isolation(set, name, has_key)?,
        None => isolated && !is_deleted(ISOLATION),
    };
    let mode = params::get(altered.properties, properties::QUERY_MODE).unwrap_or_default();
    let new_mode = match params::get(set, properties::QUERY_MODE) {
        Some(new_mode) => {
            properties::check_query_mode(set)?;
            new_mode
        }
        None if is_deleted(properties::QUERY_MODE) => "",
        None => mode,
    };
    let changed = match () {
        () if isolates != isolated => "partition key isolation mode",
        () if new_mode != mode => properties::QUERY_MODE,
        () => return Ok(()),
    };
    let Some(field) = altered.indexed_vector else { return Ok(()) };
    let detail =
        format!("can not alter {changed} if the collection already has a vector index. Please drop the index first");
    Err(Rejection::IndexInTheWay { index: field.to_owned(), detail })
}

/// Validates a request like Milvus' RootCoord.
pub fn alteration(req: &AlterCollectionRequest, dialect: Dialect) -> Result<Alteration, Rejection> {
    let AlterCollectionRequest { properties: pairs, delete_keys, .. } = req;
    if pairs.is_empty() && delete_keys.is_empty() {
        return Err(Rejection::invalid("no properties or delete keys provided"));
    }
    if !pairs.is_empty() && !delete_keys.is_empty() {
        return Err(Rejection::invalid("can not provide properties and deletekeys at the same time"));
    }
    let touches = |key: &str| pairs.iter().any(|pair| pair.key == key) || delete_keys.iter().any(|own| own == key);
    if CIPHER.into_iter().any(touches) {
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
    if dialect.is_3() {
        check_unreserved(pairs.iter().map(|pair| &pair.key), delete_keys)?;
        check_namespaces_stay(req)?;
    }
    if pairs.is_empty() {
        return Ok(Alteration::Delete(delete_keys.clone()));
    }
    times::check_zone(pairs)?;
    if let Some(value) = params::get(pairs, DYNAMIC_FIELD) {
        // Milvus 2.6 prints the value of the first property, whichever it is.
        let shown = pairs.first().filter(|_| !dialect.is_3()).map_or(value, |pair| pair.value.as_str());
        let invalid = || Rejection::invalid(format!("invalid dynamic schema property value: {shown}"));
        let enable = params::switch(value).ok_or_else(invalid)?;
        if pairs.len() != 1 {
            return Err(Rejection::invalid("cannot alter dynamic schema with other properties at the same time"));
        }
        return Ok(Alteration::DynamicField { enable });
    }
    let mut set = properties::bounded(pairs)?;
    let consistency = properties::take_consistency(&mut set);
    let description = set.iter().position(|(key, _)| key == DESCRIPTION).map(|place| set.remove(place).1);
    Ok(Alteration::Set { properties: set, description, consistency })
}

/// Milvus 3.0 fixes the properties of namespaces when a collection is created, and rejects other spellings of them.
fn check_namespaces_stay(req: &AlterCollectionRequest) -> Result<(), Rejection> {
    const IMMUTABLE: &str = "namespace mode is immutable after collection creation";
    let set = req.properties.iter().map(|pair| ("alter", pair.key.as_str()));
    for (verb, key) in set.chain(req.delete_keys.iter().map(|key| ("delete", key.as_str()))) {
        let meant = [NAMESPACE_SHARDING, NAMESPACE_MODE].into_iter().find(|own| own.eq_ignore_ascii_case(key));
        return Err(Rejection::invalid(match (meant, verb) {
            (None, _) => continue,
            (Some(meant), _) if meant != key => format!("invalid property key {key:?}, did you mean {meant:?}?"),
            (Some(NAMESPACE_SHARDING), _) => format!("cannot {verb} {key} after collection creation"),
            (_, "alter") => format!("cannot alter {key} via alter_collection_properties; {IMMUTABLE}"),
            _ => format!("cannot delete {key}; {IMMUTABLE}"),
        }));
    }
    Ok(())
}

/// Checks the sizes of a change to a field. Whether the change itself is allowed is decided when it is applied.
pub fn altered_field(req: &AlterCollectionFieldRequest) -> Result<(), Rejection> {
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
