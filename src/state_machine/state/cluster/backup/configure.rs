//! Stores the settings that the readers of a backup need.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::rows::registry;
use super::{Done, rows};
use crate::pb::store;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// The default of the releases that recorded only other values.
const UNRECORDED_TOLERANCE_MS: u64 = 3 * 60 * 60 * 1000;

impl store::BackupBook {
    /// Returns for how long garbage collection keeps every dropped segment.
    pub fn shortest_window_ms(&self) -> u64 {
        self.drop_tolerance_ms.unwrap_or(UNRECORDED_TOLERANCE_MS)
    }
}

/// Records the shortest window of any database, for offline readers of a backup.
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
