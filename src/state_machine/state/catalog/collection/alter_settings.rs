//! Alters a collection's description, consistency level and properties.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::edit;
use super::{alterable, find};
use crate::error::Rejection;
use crate::pb::common::ConsistencyLevel;
use crate::state::catalog::name;
use crate::state::catalog::property::{self, Properties};
use crate::state::engine::limits::MAX_PROPERTY_BYTES;
use crate::state::engine::reply::CollectionAltered;
use crate::state::serving::load;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Sets properties, and settings that clients pass as properties. Idempotent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlterSettings {
    /// Empty means the default database.
    pub database: String,
    pub collection: String,
    pub description: Option<String>,
    /// A `common.ConsistencyLevel`.
    pub consistency: Option<i32>,
    pub set: Properties,
    /// Hybrid timestamp of the change.
    pub ts: u64,
}

impl Apply for AlterSettings {
    const NAME: &'static str = "alter_collection_settings";
    type Reply = CollectionAltered;

    fn flags(&self) -> Flags {
        Flags::CATALOG
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<CollectionAltered, ApplyError> {
        let mut row = find(ctx, &self.database, &self.collection)?;
        alterable::check(ctx, &row, &self.set, &[])?;
        let before = row.clone();
        row.properties = property::apply_changes(&row.properties, &self.set, &[], ctx.rules)?;
        if let Some(description) = &self.description {
            if description.len() > MAX_PROPERTY_BYTES {
                let detail = format!("description of {} bytes, at most {MAX_PROPERTY_BYTES}", description.len());
                return Err(Rejection::ParameterTooLarge { detail }.into());
            }
            let mut schema = row.decoded_schema()?;
            if schema.description != *description {
                schema.description.clone_from(description);
                row.schema = edit::encode_schema(&schema)?;
            }
        }
        if let Some(level) = self.consistency {
            if ConsistencyLevel::try_from(level).is_err() {
                return Err(Rejection::invalid(format!("invalid consistency level: {level}")).into());
            }
            row.consistency = level;
        }
        if row == before {
            return Ok(CollectionAltered { collection_id: row.id, changed: false });
        }
        let reply = edit::write(ctx, row, self.ts)?;
        load::on_properties_set(ctx, before.id, &self.set)?;
        Ok(reply)
    }
}

/// Omits the values: some of them are secrets.
impl fmt::Display for AlterSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let database = name::database_or_default(&self.database);
        let collection = name::escape(&self.collection);
        write!(f, "alter collection {}.{collection}", name::escape(database))?;
        if self.description.is_some() {
            f.write_str(" description")?;
        }
        if let Some(level) = self.consistency {
            write!(f, " consistency={level}")?;
        }
        property::fmt_keys(&self.set, &[], f)
    }
}
