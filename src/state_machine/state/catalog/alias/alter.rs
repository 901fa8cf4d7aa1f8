//! Moves an alias to another collection.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::rows::{detach, resolve, set, validate_target};
use crate::error::Rejection;
use crate::state::catalog::name;
use crate::state::engine::reply::AliasSet;
use crate::state::{Apply, ApplyError, CommandContext, Event, Flags};

/// Moves an existing alias to this collection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlterAlias {
    /// Empty means the default database.
    pub database: String,
    pub alias: String,
    /// A real name, never an alias.
    pub collection: String,
}

impl Apply for AlterAlias {
    const NAME: &'static str = "alter_alias";
    type Reply = AliasSet;

    fn flags(&self) -> Flags {
        Flags::CATALOG
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<AliasSet, ApplyError> {
        let alias = self.alias.as_str();
        let (database, row) = validate_target(ctx, &self.database, alias, &self.collection)?;
        match resolve(ctx.txn, database.id, alias)? {
            None => Err(Rejection::AliasNotFound { database: database.name, alias: alias.to_owned() }.into()),
            Some(id) if id == row.id => Ok(AliasSet { collection_id: id, changed: false }),
            Some(id) => {
                detach(ctx, id, alias)?;
                // The previous collection changes too, so it needs its own event.
                let name = alias.to_owned();
                ctx.events.push(Event::AliasDropped { database_id: database.id, collection_id: id, name });
                set(ctx, row, alias)
            }
        }
    }
}

impl fmt::Display for AlterAlias {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let database = name::escape(name::database_or_default(&self.database));
        write!(f, "alter alias {database}.{} collection={}", name::escape(&self.alias), name::escape(&self.collection))
    }
}
