//! Renames a collection, moves it to another database, or both. The collection keeps its id and everything stored under
//! it.

use std::fmt;

use prost::Message;
use serde::{Deserialize, Serialize};

use super::{find, lookup, revision};
use crate::error::Rejection;
use crate::pb::store;
use crate::state::catalog::{alias, database, name};
use crate::state::data::history;
use crate::state::engine::limits::DdlLimits;
use crate::state::engine::reply::CollectionAltered;
use crate::state::engine::tables::{COLLECTION_NAMES, DATABASE_COLLECTIONS};
use crate::state::serving::load;
use crate::state::{Apply, ApplyError, CommandContext, Event, Flags, access};

/// Marks an encrypted database. Its collections cannot move elsewhere, because the key belongs to the database.
const CIPHER_ENABLED: &str = "cipher.enabled";

/// Not idempotent, as in Milvus: a repeated call does not find the old name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RenameCollection {
    /// Empty means the default database.
    pub database: String,
    pub name: String,
    /// Empty means the same database.
    pub new_database: String,
    pub new_name: String,
    /// Hybrid timestamp of the change.
    pub ts: u64,
    pub limits: DdlLimits,
}

impl Apply for RenameCollection {
    const NAME: &'static str = "rename_collection";
    type Reply = CollectionAltered;

    fn flags(&self) -> Flags {
        Flags::CATALOG | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<CollectionAltered, ApplyError> {
        name::check_collection(&self.new_name)?;
        let from = database::find(ctx, &self.database)?;
        let to = match self.new_database.as_str() {
            "" => from.clone(),
            other => database::find(ctx, other)?,
        };
        if from.id == to.id && self.name == self.new_name {
            return Err(Rejection::invalid("collection name or database name should be different").into());
        }
        if from.id != to.id && (is_encrypted(&from) || is_encrypted(&to)) {
            return Err(Rejection::NotSupported {
                detail: format!(
                    "deny to change collection databases due to at least one database enabled encryption, original \
                     DB: {}, target DB: {}",
                    from.name, to.name
                ),
            }
            .into());
        }
        if alias::resolve(ctx.txn, from.id, &self.name)?.is_some() {
            let detail = format!("unsupported use an alias to rename collection, alias:{}", self.name);
            return Err(Rejection::invalid(detail).into());
        }
        if alias::resolve(ctx.txn, to.id, &self.new_name)?.is_some() {
            return Err(Rejection::AliasIsCollection { database: to.name, alias: self.new_name.clone() }.into());
        }
        if lookup(ctx.txn, to.id, &self.new_name)?.is_some() {
            let database = &to.name;
            let name = &self.new_name;
            let detail =
                format!("duplicated new collection name {database}:{name} with other collection name or alias");
            return Err(Rejection::invalid(detail).into());
        }
        let row = find(ctx, &self.database, &self.name)?;
        if from.id != to.id {
            if row.aliases > 0 {
                let detail = "fail to rename db name, must drop all aliases of this collection before rename";
                return Err(Rejection::invalid(detail).into());
            }
            let bytes = database::disk::collection_bytes(ctx.txn, row.id)?;
            if let Some(error) = database::disk::find_excess(ctx.txn, &to, bytes)? {
                return Err(error.into());
            }
            database::add_collection(ctx, &to, &self.limits)?;
            database::remove_collection(ctx.txn, from.id)?;
            load::on_moving(ctx, row.id, &to)?;
        }
        access::rename_object(ctx, (&from.name, &self.name), (&to.name, &self.new_name))?;
        self.move_rows(ctx, row, &to)
    }
}

fn is_encrypted(database: &store::Database) -> bool {
    database.properties.iter().any(|p| p.key == CIPHER_ENABLED && p.value.eq_ignore_ascii_case("true"))
}

impl fmt::Display for RenameCollection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let old = name::database_or_default(&self.database);
        let new = if self.new_database.is_empty() { old } else { &self.new_database };
        let old_name = name::escape(&self.name);
        let new_name = name::escape(&self.new_name);
        write!(f, "rename collection {}.{old_name} to {}.{new_name}", name::escape(old), name::escape(new))
    }
}

impl RenameCollection {
    fn move_rows(
        &self,
        ctx: &mut CommandContext<'_, '_>,
        mut row: store::Collection,
        to: &store::Database,
    ) -> Result<CollectionAltered, ApplyError> {
        let mut schema = row.decoded_schema()?;
        schema.name.clone_from(&self.new_name);
        let id = row.id;
        let old_database_id = row.database_id;
        let old_name = std::mem::replace(&mut row.name, self.new_name.clone());
        COLLECTION_NAMES.delete(ctx.txn, &(old_database_id, old_name.clone()));
        DATABASE_COLLECTIONS.delete(ctx.txn, &(old_database_id, id));
        row.database_id = to.id;
        row.schema = schema.encode_to_vec();
        row.updated_ts = row.updated_ts.max(self.ts);
        COLLECTION_NAMES.put(ctx.txn, &(to.id, row.name.clone()), &store::Reference { id });
        DATABASE_COLLECTIONS.put(ctx.txn, &(to.id, id), &store::Present {});
        history::on_collection_changing(ctx, &row)?;
        revision::save(ctx, &mut row);
        ctx.events.push(Event::CollectionRenamed {
            old_database_id,
            old_name,
            database_id: to.id,
            name: row.name,
            collection_id: id,
        });
        Ok(CollectionAltered { collection_id: id, changed: true })
    }
}
