//! Forgets a kept backup, so that garbage collection may delete the files that only it needs.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::rows::{parse_name, registry};
use super::{BACKUPS, Done, removals, rows};
use crate::error::Rejection;
use crate::state::catalog::name;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveBackup {
    pub name: String,
}

impl Apply for RemoveBackup {
    const NAME: &'static str = "remove_backup";
    type Reply = Done;

    fn flags(&self) -> Flags {
        Flags::FREES_SPACE | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Done, ApplyError> {
        let name = &self.name;
        let mut registry = registry(ctx.txn)?;
        if *name == registry.writing || BACKUPS.get(ctx.txn, name)?.is_none() {
            return Err(Rejection::invalid(format!("there is no kept backup {}", ctx.name_for_error(name))).into());
        }
        BACKUPS.delete(ctx.txn, name);
        registry.count = registry.count.saturating_sub(1);
        if let Some((series, number)) = parse_name(name)
            && let Some(max_removed) = registry.ancestors.get_mut(series)
        {
            *max_removed = number.max(*max_removed);
        }
        removals::expire(ctx.txn)?;
        rows::save_registry(ctx.txn, registry);
        Ok(Done)
    }
}

impl fmt::Display for RemoveBackup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "remove backup {}", name::escape(&self.name))
    }
}
