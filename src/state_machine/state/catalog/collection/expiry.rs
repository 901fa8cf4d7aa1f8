//! Entity-level TTL: the `ttl_field` property names the field that holds each row's expiry time. It is mutually
//! exclusive with a collection-level TTL.

use crate::error::{Rejection, trim_for_error};
use crate::pb::common::KeyValuePair;
use crate::pb::schema::{CollectionSchema, DataType};
use crate::pb::store;
use crate::state::catalog::param_key::{TTL_FIELD, TTL_SECONDS};

/// Validates the TTL properties in `set` against the existing ones in `old`. Error messages match Milvus' proxy.
pub fn check_ttl(schema: &CollectionSchema, old: &[KeyValuePair], set: &[KeyValuePair]) -> Result<(), Rejection> {
    for pair in set.iter().filter(|pair| pair.key == TTL_FIELD) {
        let name = trim_for_error(&pair.value);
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
    /// Returns the collection-level TTL property, unparsed.
    pub fn ttl_seconds(&self) -> Option<&str> {
        self.properties.iter().find(|property| property.key == TTL_SECONDS).map(|p| p.value.as_str())
    }

    /// Returns a string that identifies the TTL rule, for detecting changes. It is "default" if no TTL property is set.
    pub(crate) fn expiry_rule(&self) -> String {
        let by_field = self.ttl_field().map(|name| format!("field {name}"));
        by_field.or_else(|| self.ttl_seconds().map(str::to_owned)).unwrap_or_else(|| "default".to_owned())
    }

    /// Returns the name of the field that holds each row's expiry time.
    pub fn ttl_field(&self) -> Option<&str> {
        let property = self.properties.iter().find(|property| property.key == TTL_FIELD)?;
        Some(property.value.as_str()).filter(|name| !name.is_empty())
    }
}
