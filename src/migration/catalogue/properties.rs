//! Properties and parameters. Milvus keeps them as lists, Roost sorted and each key once.

use std::collections::BTreeMap;

use roost_core::pb::common::KeyValuePair;
use roost_core::pb::store::Property;
use roost_core::state::param_key::TTL_FIELD;
use roost_core::state::switch;

use super::Importer;
use crate::{Result, cluster};

pub(super) const NAMESPACES: &str = "Roost does not support namespaces: copy the rows into a collection without them";
const ENCRYPTION: &str = "Roost does not support encryption: copy the rows into a database without it";

impl Importer<'_> {
    /// Converts a list. The report names no value, because some are secrets.
    pub(super) fn sorted(&mut self, title: &str, pairs: Vec<KeyValuePair>) -> Vec<Property> {
        let mut values = BTreeMap::new();
        for KeyValuePair { key, value } in pairs {
            if values.get(&key).is_some_and(|earlier| *earlier != value) {
                self.report.changed.add(format!("{title}: {key:?} has several values, of which the last one is kept"));
            }
            values.insert(key, value);
        }
        values.into_iter().map(|(key, value)| Property { key, value }).collect()
    }

    /// Converts the properties of a database or a collection.
    pub(super) fn properties(&mut self, title: &str, pairs: Vec<KeyValuePair>) -> Vec<Property> {
        let properties = self.sorted(title, pairs);
        if let Some(reason) = properties.iter().find_map(unsupported) {
            self.refuse(title, reason);
        }
        properties
    }

    /// Removes a `ttl_field` that Milvus 2.6 has stored unchecked and ignored. Nodes of 3.0 would hide rows by it.
    pub(super) fn drop_idle_ttl_field(&mut self, title: &str, pairs: &mut Vec<KeyValuePair>) -> Result<()> {
        if pairs.iter().any(|pair| pair.key == TTL_FIELD) && !cluster::is_of_3(self.meta)? {
            pairs.retain(|pair| pair.key != TTL_FIELD);
            self.report.changed.add(format!("{title}: the property {TTL_FIELD} had no effect, and is left out"));
        }
        Ok(())
    }
}

/// Returns why Roost cannot serve what a property turns on. Those of later versions have no effect in Milvus 2.6.
fn unsupported(property: &Property) -> Option<&'static str> {
    let is_on = || switch(&property.value.to_lowercase()) == Some(true);
    match property.key.as_str() {
        "cipher.ezID" => Some(ENCRYPTION),
        "cipher.enabled" if is_on() => Some(ENCRYPTION),
        "namespace.enabled" if is_on() => Some(NAMESPACES),
        _ => None,
    }
}
