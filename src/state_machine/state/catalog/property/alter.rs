//! Changes the properties of a collection.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Properties, apply_changes, fmt_keys};
use crate::error::Rejection;
use crate::state::catalog::{collection, name};
use crate::state::data::history;
use crate::state::engine::reply::CollectionAltered;
use crate::state::serving::load;
use crate::state::streaming::broadcast::outbox;
use crate::state::{Apply, ApplyError, CommandContext, Event, Flags, LoadSettings};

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

impl Apply for AlterCollectionProperties {
    const NAME: &'static str = "alter_collection_properties";
    type Reply = CollectionAltered;

    fn flags(&self) -> Flags {
        // More replicas are checked against the segments of the whole database.
        if LoadSettings::has_any_key(&self.set) { Flags::CATALOG | Flags::LONG_RUNNING } else { Flags::CATALOG }
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<CollectionAltered, ApplyError> {
        if self.set.is_empty() && self.delete.is_empty() {
            return Err(Rejection::invalid("no properties or delete keys provided").into());
        }
        if !self.set.is_empty() && !self.delete.is_empty() {
            return Err(Rejection::invalid("can not provide properties and deletekeys at the same time").into());
        }
        let mut row = collection::find(ctx, &self.database, &self.collection)?;
        collection::alterable::check(ctx, &row, &self.set, &self.delete)?;
        let properties = apply_changes(&row.properties, &self.set, &self.delete, ctx.rules)?;
        let changed = properties != row.properties;
        if changed {
            row.properties = properties;
            row.updated_ts = row.updated_ts.max(self.ts);
            outbox::collection_altered(ctx, &row)?;
            history::on_collection_changing(ctx, &row)?;
            collection::revision::save(ctx, &mut row);
            ctx.events.push(Event::CollectionAltered {
                database_id: row.database_id,
                collection_id: row.id,
                name: row.name,
            });
            load::on_properties_set(ctx, row.id, &self.set)?;
        }
        Ok(CollectionAltered { collection_id: row.id, changed })
    }
}

/// Omits the values: some of them are secrets.
impl fmt::Display for AlterCollectionProperties {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let database = name::escape(name::database_or_default(&self.database));
        let collection = name::escape(&self.collection);
        write!(f, "alter collection {database}.{collection}")?;
        fmt_keys(&self.set, &self.delete, f)
    }
}
