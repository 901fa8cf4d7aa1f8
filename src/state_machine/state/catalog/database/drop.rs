//! Drops an empty database.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{find, set_ceilings};
use crate::error::Rejection;
use crate::state::catalog::name;
use crate::state::catalog::totals;
use crate::state::engine::reply::DatabaseDropped;
use crate::state::engine::tables::{DATABASE_NAMES, DATABASE_USAGE, DATABASES};
use crate::state::{Apply, ApplyError, CommandContext, DEFAULT_DATABASE_ID, Event, Flags, access};

/// Drops a database, which must be empty, with its ceilings and the grants in it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DropDatabase {
    pub name: String,
}

impl Apply for DropDatabase {
    const NAME: &'static str = "drop_database";
    type Reply = DatabaseDropped;

    fn flags(&self) -> Flags {
        Flags::CATALOG | Flags::FREES_SPACE | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<DatabaseDropped, ApplyError> {
        let row = find(ctx, &self.name)?;
        if row.id == DEFAULT_DATABASE_ID {
            return Err(Rejection::invalid("can not drop default database").into());
        }
        if DATABASE_USAGE.get_or_default(ctx.txn, &row.id)?.collections > 0 {
            let detail = format!("database:{} not empty, must drop all collections before drop database", row.name);
            return Err(Rejection::invalid(detail).into());
        }
        totals::remove_database(ctx.txn)?;
        DATABASES.delete(ctx.txn, &row.id);
        DATABASE_NAMES.delete(ctx.txn, &row.name);
        DATABASE_USAGE.delete(ctx.txn, &row.id);
        set_ceilings::release_groups(ctx.txn, &row);
        access::delete_database_grants(ctx, &row.name)?;
        ctx.events.push(Event::DatabaseDropped { database_id: row.id, name: row.name });
        Ok(DatabaseDropped { database_id: row.id })
    }
}

impl fmt::Display for DropDatabase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "drop database {}", name::escape(&self.name))
    }
}
