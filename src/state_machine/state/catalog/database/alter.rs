//! Changes the properties of a database.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::find;
use crate::error::Rejection;
use crate::state::catalog::name;
use crate::state::catalog::property::{self, Properties};
use crate::state::engine::reply::DatabaseAltered;
use crate::state::engine::tables::DATABASES;
use crate::state::serving::load::allowed_groups;
use crate::state::{Apply, ApplyError, CommandContext, Event, Flags};

/// Sets or deletes properties of a database, not both at once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlterDatabase {
    pub name: String,
    pub set: Properties,
    pub delete: Vec<String>,
}

impl Apply for AlterDatabase {
    const NAME: &'static str = "alter_database";
    type Reply = DatabaseAltered;

    fn flags(&self) -> Flags {
        Flags::CATALOG
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<DatabaseAltered, ApplyError> {
        if self.set.is_empty() && self.delete.is_empty() {
            let detail = "alter database with empty properties and delete keys, expected to set either properties or \
                          delete keys";
            return Err(Rejection::invalid(detail).into());
        }
        if !self.set.is_empty() && !self.delete.is_empty() {
            let detail = "alter database cannot modify properties and delete keys at the same time";
            return Err(Rejection::invalid(detail).into());
        }
        let mut row = find(ctx, &self.name)?;
        allowed_groups::check_properties(ctx.txn, &row, &self.set)?;
        let properties = property::apply_changes(&row.properties, &self.set, &self.delete, ctx.rules)?;
        let changed = properties != row.properties;
        if changed {
            row.properties = properties;
            DATABASES.put(ctx.txn, &row.id, &row);
            ctx.events.push(Event::DatabaseAltered { database_id: row.id, name: row.name });
        }
        Ok(DatabaseAltered { database_id: row.id, changed })
    }
}

/// Omits the values: some of them are secrets.
impl fmt::Display for AlterDatabase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "alter database {}", name::escape(name::database_or_default(&self.name)))?;
        property::fmt_keys(&self.set, &self.delete, f)
    }
}
