//! Alters a collection's description, consistency level and properties. Also implements truncation, which records the
//! timestamp before which all entities count as deleted.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::edit::{self, EditTarget};
use super::{alterable, find, revision};
use crate::error::Rejection;
use crate::pb::common::ConsistencyLevel;
use crate::state::catalog::name;
use crate::state::catalog::property::{self, Properties};
use crate::state::data::collection_snapshot;
use crate::state::engine::context::{CommandContext, CommandResult};
use crate::state::engine::event::Event;
use crate::state::engine::limits::MAX_PROPERTY_BYTES;
use crate::state::engine::reply::Reply;
use crate::state::serving::load;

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

/// Marks all entities that were written before `ts` as deleted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TruncateCollection {
    /// Empty means the default database.
    pub database: String,
    pub collection: String,
    pub ts: u64,
}

impl AlterSettings {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> CommandResult {
        let database = &self.database;
        let collection = &self.collection;
        let ts = self.ts;
        let mut row = edit::find_target(ctx, &EditTarget { database, collection, expected_id: 0, ts })?;
        alterable::check(ctx, &row, &self.set, &[])?;
        let before = row.clone();
        row.properties = property::apply_changes(&row.properties, &self.set, &[], ctx.apply_version)?;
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
            return Ok(Reply::CollectionAltered { collection_id: row.id, changed: false });
        }
        let reply = edit::write(ctx, row, ts)?;
        load::on_properties_set(ctx, before.id, &self.set)?;
        Ok(reply)
    }
}

impl TruncateCollection {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> CommandResult {
        let mut row = find(ctx, &self.database, &self.collection)?;
        let changed = row.truncated_ts < self.ts;
        if changed {
            row.truncated_ts = self.ts;
            revision::save(ctx, &mut row);
            let database_id = row.database_id;
            let collection_id = row.id;
            let name = row.name.clone();
            ctx.events.push(Event::CollectionTruncated { database_id, collection_id, name });
            collection_snapshot::on_target_truncated(ctx, collection_id)?;
        }
        Ok(Reply::CollectionAltered { collection_id: row.id, changed })
    }
}

/// Omits the values: some of them are secrets.
impl fmt::Display for AlterSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let database = name::database_or_default(&self.database);
        let collection = self.collection.escape_debug();
        write!(f, "alter collection {}.{collection}", database.escape_debug())?;
        if self.description.is_some() {
            f.write_str(" description")?;
        }
        if let Some(level) = self.consistency {
            write!(f, " consistency={level}")?;
        }
        for (key, _) in &self.set {
            write!(f, " set={}", key.escape_debug())?;
        }
        Ok(())
    }
}

impl fmt::Display for TruncateCollection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let database = name::database_or_default(&self.database);
        let collection = self.collection.escape_debug();
        write!(f, "truncate collection {}.{collection} ts={}", database.escape_debug(), self.ts)
    }
}
