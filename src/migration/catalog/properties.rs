//! Converts properties and index parameters. Milvus stores plain lists; Roost sorts them and keeps each key once.

use std::collections::BTreeMap;

use roost_state_machine::pb::common::KeyValuePair;
use roost_state_machine::pb::store::Property;
use roost_state_machine::state::catalog::param_key::TTL_FIELD;
use roost_state_machine::state::parse_bool;

use super::Importer;
use crate::{Result, cluster};

pub(super) const NO_NAMESPACES: &str =
    "Roost does not support namespaces: copy the rows into a collection without them";
const NO_ENCRYPTION: &str = "Roost does not support encryption: copy the rows into a database without it";

impl Importer<'_> {
    /// Sorts and deduplicates the pairs by key. Values are never reported, because some are secrets.
    pub(super) fn sort_pairs(&mut self, label: &str, pairs: Vec<KeyValuePair>) -> Vec<Property> {
        let mut values = BTreeMap::new();
        for KeyValuePair { key, value } in pairs {
            if values.get(&key).is_some_and(|earlier| *earlier != value) {
                self.report.changed.add(format!("{label}: {key:?} has several values, of which the last one is kept"));
            }
            values.insert(key, value);
        }
        values.into_iter().map(|(key, value)| Property { key, value }).collect()
    }

    /// Converts the properties of a database or a collection.
    pub(super) fn convert_properties(&mut self, label: &str, pairs: Vec<KeyValuePair>) -> Vec<Property> {
        let properties = self.sort_pairs(label, pairs);
        if let Some(reason) = properties.iter().find_map(unsupported_reason) {
            self.refuse(label, reason);
        }
        properties
    }

    /// Removes a `ttl_field` that Milvus 2.6 stored without validating or using it. 3.0 nodes would expire rows by it.
    pub(super) fn drop_ignored_ttl_field(&mut self, label: &str, pairs: &mut Vec<KeyValuePair>) -> Result<()> {
        if pairs.iter().any(|pair| pair.key == TTL_FIELD) && !cluster::has_milvus3_version(self.meta)? {
            pairs.retain(|pair| pair.key != TTL_FIELD);
            self.report.changed.add(format!("{label}: the property {TTL_FIELD} had no effect, and is left out"));
        }
        Ok(())
    }
}

/// Returns why Roost cannot serve the feature that a property enables. Covers only the properties of Milvus 2.6.
fn unsupported_reason(property: &Property) -> Option<&'static str> {
    let is_on = || parse_bool(&property.value.to_lowercase()) == Some(true);
    match property.key.as_str() {
        "cipher.ezID" => Some(NO_ENCRYPTION),
        "cipher.enabled" if is_on() => Some(NO_ENCRYPTION),
        "namespace.enabled" if is_on() => Some(NO_NAMESPACES),
        _ => None,
    }
}
