//! Creates a database.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::error::Rejection;
use crate::pb::store;
use crate::state::catalog::property::{self, Properties};
use crate::state::catalog::{name, totals};
use crate::state::cluster::id;
use crate::state::engine::limits::DdlLimits;
use crate::state::engine::reply::DatabaseCreated;
use crate::state::engine::tables::{DATABASE_NAMES, DATABASES};
use crate::state::{Apply, ApplyError, CommandContext, Event, Flags};

/// Creates a database. As in Milvus, an existing name is rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateDatabase {
    pub name: String,
    pub properties: Properties,
    /// Hybrid timestamp of the creation.
    pub ts: u64,
    pub limits: DdlLimits,
}

impl Apply for CreateDatabase {
    const NAME: &'static str = "create_database";
    type Reply = DatabaseCreated;

    fn flags(&self) -> Flags {
        Flags::CATALOG
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<DatabaseCreated, ApplyError> {
        name::check_database(&self.name)?;
        let properties = property::to_stored(&self.properties, ctx.rules)?;
        if DATABASE_NAMES.get(ctx.txn, &self.name)?.is_some() {
            return Err(Rejection::invalid(format!("database already exist: {}", self.name)).into());
        }
        totals::add_database(ctx.txn, &self.limits)?;
        let id = id::alloc(ctx, 1)?;
        let row = store::Database { id, name: self.name.clone(), properties, created_ts: self.ts, ceilings: None };
        DATABASES.put(ctx.txn, &id, &row);
        DATABASE_NAMES.put(ctx.txn, &row.name, &store::Reference { id });
        ctx.events.push(Event::DatabaseCreated { database_id: id, name: row.name });
        Ok(DatabaseCreated { database_id: id })
    }
}

impl fmt::Display for CreateDatabase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "create database {}", name::escape(&self.name))
    }
}
