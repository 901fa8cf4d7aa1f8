//! Databases: namespaces for collections, with properties and ceilings. The first apply creates `default`, which cannot
//! be dropped.

mod alter;
mod ceiling;
mod create;
pub mod disk;
mod drop;
mod set_ceilings;
mod usage;

use std::io;

use roost_machine::kv::Read;

use super::name;
use crate::error::Rejection;
use crate::pb::store;
use crate::state::engine::tables::{DATABASE_NAMES, DATABASES};
use crate::state::{ApplyError, CommandContext};

pub use alter::AlterDatabase;
pub use ceiling::Ceiling;
pub use create::CreateDatabase;
pub use drop::DropDatabase;
pub use set_ceilings::SetCeilings;
pub use usage::max_collections;
pub(crate) use usage::{add_alias, add_collection, check_collection_limit, remove_alias, remove_collection};

/// Finds a database by name. An empty name means the default database.
pub(crate) fn lookup(read: &dyn Read, database: &str) -> io::Result<Option<store::Database>> {
    let database = name::database_or_default(database).to_owned();
    let Some(reference) = DATABASE_NAMES.get(read, &database)? else { return Ok(None) };
    DATABASES.require(read, &reference.id).map(Some)
}

/// Like [`lookup`], but rejects a missing database.
pub(crate) fn find(ctx: &CommandContext<'_, '_>, database: &str) -> Result<store::Database, ApplyError> {
    lookup(ctx.txn, database)?.ok_or_else(|| {
        let database = ctx.name_for_error(name::database_or_default(database));
        ApplyError::from(Rejection::DatabaseNotFound { database, detail: String::new() })
    })
}
