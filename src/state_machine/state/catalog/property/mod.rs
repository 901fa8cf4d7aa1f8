//! The properties of databases and collections: sorted key-value pairs.

mod alter;

use std::collections::BTreeMap;
use std::fmt;

use crate::error::Rejection;
use crate::pb::common::KeyValuePair;
use crate::pb::store;
use crate::state::Rules;
use crate::state::catalog::name;
use crate::state::engine::limits::{MAX_PROPERTIES, MAX_PROPERTY_BYTES};

pub use alter::AlterCollectionProperties;

/// Unsorted pairs. If a key is repeated, the last value wins.
pub type Properties = Vec<(String, String)>;

/// Converts properties to Milvus' message type.
pub fn to_pairs(properties: &[store::Property]) -> Vec<KeyValuePair> {
    let pair = |property: &store::Property| KeyValuePair { key: property.key.clone(), value: property.value.clone() };
    properties.iter().map(pair).collect()
}

/// Prints which properties a command changes.
pub(crate) fn fmt_keys(set: &Properties, delete: &[String], f: &mut fmt::Formatter<'_>) -> fmt::Result {
    for (key, _) in set {
        write!(f, " set={}", name::escape(key))?;
    }
    for key in delete {
        write!(f, " delete={}", name::escape(key))?;
    }
    Ok(())
}

/// Parses a boolean like Go's strconv.ParseBool, as Milvus does.
pub fn parse_bool(value: &str) -> Option<bool> {
    match value {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

/// Converts new properties to their stored form.
pub(crate) fn to_stored(properties: &Properties, rules: Rules) -> Result<Vec<store::Property>, Rejection> {
    apply_changes(&[], properties, &[], rules)
}

/// Returns the stored form of `old` after setting and deleting properties.
pub(crate) fn apply_changes(
    old: &[store::Property],
    set: &Properties,
    delete: &[String],
    rules: Rules,
) -> Result<Vec<store::Property>, Rejection> {
    let mut map: BTreeMap<&str, &str> =
        old.iter().map(|property| (property.key.as_str(), property.value.as_str())).collect();
    map.extend(set.iter().map(|(key, value)| (key.as_str(), value.as_str())));
    for key in delete {
        map.remove(key.as_str());
    }
    let bytes: usize = map.iter().map(|(key, value)| key.len() + value.len()).sum();
    if map.len() > MAX_PROPERTIES || bytes > MAX_PROPERTY_BYTES {
        let detail = format!(
            "{} properties of {bytes} bytes, at most {MAX_PROPERTIES} of {MAX_PROPERTY_BYTES} bytes",
            map.len()
        );
        return Err(Rejection::ParameterTooLarge { detail });
    }
    if !rules.property_keys_may_be_empty() && map.contains_key("") {
        return Err(Rejection::invalid("property key should not be empty"));
    }
    Ok(map.into_iter().map(|(key, value)| store::Property { key: key.to_owned(), value: value.to_owned() }).collect())
}
