//! Stores the settings that the readers of a backup need.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::rows::registry;
use super::{Done, rows};
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Records the leader's `gc_drop_tolerance_ms`, for offline readers of a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigureBackups {
    pub drop_tolerance_ms: u64,
}

impl Apply for ConfigureBackups {
    const NAME: &'static str = "configure_backups";
    type Reply = Done;

    fn flags(&self) -> Flags {
        Flags::FREES_SPACE
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Done, ApplyError> {
        let mut registry = registry(ctx.txn)?;
        registry.drop_tolerance_ms = Some(self.drop_tolerance_ms);
        rows::save_registry(ctx.txn, registry);
        Ok(Done)
    }
}

impl fmt::Display for ConfigureBackups {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "configure backups drop_tolerance_ms={}", self.drop_tolerance_ms)
    }
}
