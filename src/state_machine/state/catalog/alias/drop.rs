//! Drops an alias.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::rows::{detach, resolve};
use crate::state::catalog::{database, name};
use crate::state::engine::limits::MAX_NAME_BYTES;
use crate::state::engine::reply::AliasDropped;
use crate::state::engine::tables::ALIASES;
use crate::state::{Apply, ApplyError, CommandContext, Event, Flags};

/// Idempotent: dropping a missing alias succeeds. The database must exist.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DropAlias {
    /// Empty means the default database.
    pub database: String,
    pub alias: String,
}

impl Apply for DropAlias {
    const NAME: &'static str = "drop_alias";
    type Reply = AliasDropped;

    fn flags(&self) -> Flags {
        Flags::CATALOG | Flags::FREES_SPACE
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<AliasDropped, ApplyError> {
        let alias = self.alias.as_str();
        let database = database::find(ctx, &self.database)?;
        let target_id = if alias.len() > MAX_NAME_BYTES { None } else { resolve(ctx.txn, database.id, alias)? };
        let Some(collection_id) = target_id else { return Ok(AliasDropped { collection_id: None }) };
        detach(ctx, collection_id, alias)?;
        database::remove_alias(ctx.txn, database.id)?;
        ALIASES.delete(ctx.txn, &(database.id, alias.to_owned()));
        let name = alias.to_owned();
        ctx.events.push(Event::AliasDropped { database_id: database.id, collection_id, name });
        Ok(AliasDropped { collection_id: Some(collection_id) })
    }
}

impl fmt::Display for DropAlias {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let database = name::escape(name::database_or_default(&self.database));
        write!(f, "drop alias {database}.{}", name::escape(&self.alias))
    }
}
