//! Gives a collection another name.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::rows::{resolve, set, validate_target};
use crate::error::Rejection;
use crate::state::catalog::{database, name};
use crate::state::engine::reply::AliasSet;
use crate::state::engine::tables::COLLECTIONS;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Idempotent: creating an existing alias of the collection succeeds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateAlias {
    /// Empty means the default database.
    pub database: String,
    pub alias: String,
    /// A real name, never an alias.
    pub collection: String,
}

impl Apply for CreateAlias {
    const NAME: &'static str = "create_alias";
    type Reply = AliasSet;

    fn flags(&self) -> Flags {
        Flags::CATALOG
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<AliasSet, ApplyError> {
        let alias = self.alias.as_str();
        let (database, row) = validate_target(ctx, &self.database, alias, &self.collection)?;
        match resolve(ctx.txn, database.id, alias)? {
            None => {
                database::add_alias(ctx.txn, &database)?;
                set(ctx, row, alias)
            }
            Some(id) if id == row.id => Ok(AliasSet { collection_id: id, changed: false }),
            Some(id) => {
                let other = COLLECTIONS.require(ctx.txn, &id)?;
                let database = database.name;
                let alias = alias.to_owned();
                Err(Rejection::AliasExists { database, alias, collection: other.name }.into())
            }
        }
    }
}

impl fmt::Display for CreateAlias {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let database = name::escape(name::database_or_default(&self.database));
        write!(f, "create alias {database}.{} collection={}", name::escape(&self.alias), name::escape(&self.collection))
    }
}
