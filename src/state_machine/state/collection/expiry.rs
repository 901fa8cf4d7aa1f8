//! TTL by entity: the property `ttl_field` names the field that says when each row expires. It excludes a TTL for the
//! whole collection.

use crate::error::{Rejection, inserted};
use crate::pb::common::KeyValuePair;
use crate::pb::schema::{CollectionSchema, DataType};
use crate::pb::store;
use crate::state::param_key::{TTL_FIELD, TTL_SECONDS};

/// Checks the properties that are `set` on a collection that has the `old` ones, with the texts of Milvus' proxy.
pub fn check_expiry(schema: &CollectionSchema, old: &[KeyValuePair], set: &[KeyValuePair]) -> Result<(), Rejection> {
    for pair in set.iter().filter(|pair| pair.key == TTL_FIELD) {
        let name = inserted(&pair.value);
        let Some(field) = schema.fields.iter().find(|field| field.name == pair.value) else {
            return Err(Rejection::invalid(format!("ttl field name {name} not found in schema")));
        };
        if field.data_type() != DataType::Timestamptz {
            return Err(Rejection::invalid(format!("ttl field must be timestamptz, field name = {name}")));
        }
    }
    let has = |pairs: &[KeyValuePair], key: &str| pairs.iter().any(|pair| pair.key == key);
    Err(Rejection::invalid(match (has(set, TTL_SECONDS), has(set, TTL_FIELD)) {
        (true, true) => "collection TTL and ttl field cannot be set at the same time",
        (true, false) if has(old, TTL_FIELD) => "ttl field is already exists, cannot be set collection TTL",
        (false, true) if has(old, TTL_SECONDS) => "collection TTL is already set, cannot be set ttl field",
        _ => return Ok(()),
    }))
}

impl store::Collection {
    /// Returns the lifetime of all rows, as the user has written it.
    pub fn ttl_seconds(&self) -> Option<&str> {
        self.properties.iter().find(|property| property.key == TTL_SECONDS).map(|own| own.value.as_str())
    }

    /// Returns a text that changes with the rule by which rows expire. Without a property, the default applies.
    pub(in crate::state) fn expiry_rule(&self) -> String {
        let by_field = self.ttl_field().map(|name| format!("field {name}"));
        by_field.or_else(|| self.ttl_seconds().map(str::to_owned)).unwrap_or_else(|| "default".to_owned())
    }

    /// Returns the name of the field that says when each row expires.
    pub fn ttl_field(&self) -> Option<&str> {
        let own = self.properties.iter().find(|property| property.key == TTL_FIELD)?;
        Some(own.value.as_str()).filter(|name| !name.is_empty())
    }
}
