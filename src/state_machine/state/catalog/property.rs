//! Database and collection properties (sorted key-value pairs), and the command that alters collection properties.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::{collection, name};
use crate::error::Rejection;
use crate::pb::common::KeyValuePair;
use crate::pb::store;
use crate::state::engine::context::{CommandContext, CommandResult};
use crate::state::engine::event::Event;
use crate::state::engine::limits::{MAX_PROPERTIES, MAX_PROPERTY_BYTES};
use crate::state::engine::reply::Reply;
use crate::state::serving::load;
use crate::state::streaming::broadcast::outbox;

/// The first apply version in which a key may be empty, as in Milvus.
const EMPTY_KEY_SINCE: u32 = 9;

/// Unsorted pairs. If a key is repeated, the last value wins.
pub type Properties = Vec<(String, String)>;

/// Converts properties to Milvus' message type.
pub fn to_pairs(properties: &[store::Property]) -> Vec<KeyValuePair> {
    let pair = |property: &store::Property| KeyValuePair { key: property.key.clone(), value: property.value.clone() };
    properties.iter().map(pair).collect()
}

/// Either sets or deletes properties of a collection, not both.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlterCollectionProperties {
    pub database: String,
    pub collection: String,
    pub set: Properties,
    pub delete: Vec<String>,
    /// Hybrid timestamp of the change.
    pub ts: u64,
}

impl AlterCollectionProperties {
    pub(crate) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> CommandResult {
        match (self.set.is_empty(), self.delete.is_empty()) {
            (true, true) => return Err(Rejection::invalid("no properties or delete keys provided").into()),
            (false, false) => {
                let detail = "can not provide properties and deletekeys at the same time";
                return Err(Rejection::invalid(detail).into());
            }
            _ => {}
        }
        let mut row = collection::find(ctx, &self.database, &self.collection)?;
        collection::alterable::check(ctx, &row, &self.set, &self.delete)?;
        let properties = apply_changes(&row.properties, &self.set, &self.delete, ctx.apply_version)?;
        let changed = properties != row.properties;
        if changed {
            row.properties = properties;
            row.updated_ts = row.updated_ts.max(self.ts);
            outbox::collection_altered(ctx, &row)?;
            collection::revision::save(ctx, &mut row);
            ctx.events.push(Event::CollectionAltered {
                database_id: row.database_id,
                collection_id: row.id,
                name: row.name,
            });
            load::on_properties_set(ctx, row.id, &self.set)?;
        }
        Ok(Reply::CollectionAltered { collection_id: row.id, changed })
    }
}

/// Omits the values: some of them are secrets.
impl fmt::Display for AlterCollectionProperties {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let database = name::database_or_default(&self.database).escape_debug();
        let collection = self.collection.escape_debug();
        write!(f, "alter collection {database}.{collection}")?;
        fmt_keys(&self.set, &self.delete, f)
    }
}

/// Prints which properties a command changes.
pub(crate) fn fmt_keys(set: &Properties, delete: &[String], f: &mut fmt::Formatter<'_>) -> fmt::Result {
    for (key, _) in set {
        write!(f, " set={}", key.escape_debug())?;
    }
    for key in delete {
        write!(f, " delete={}", key.escape_debug())?;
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
pub(crate) fn to_stored(properties: &Properties, apply_version: u32) -> Result<Vec<store::Property>, Rejection> {
    apply_changes(&[], properties, &[], apply_version)
}

/// Returns the stored form of `old` after setting and deleting properties.
pub(crate) fn apply_changes(
    old: &[store::Property],
    set: &Properties,
    delete: &[String],
    apply_version: u32,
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
    if apply_version < EMPTY_KEY_SINCE && map.contains_key("") {
        return Err(Rejection::invalid("property key should not be empty"));
    }
    Ok(map.into_iter().map(|(key, value)| store::Property { key: key.to_owned(), value: value.to_owned() }).collect())
}
