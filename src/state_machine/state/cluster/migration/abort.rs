//! Gives up a migration from Milvus. The leader then clears its rows.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::error::Rejection;
use crate::pb::migration::{Import, Phase};
use crate::state::engine::reply::MigrationAck;
use crate::state::engine::tables::MIGRATION;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Aborts the migration in progress. Succeeds if there is none.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AbortMigration;

impl Apply for AbortMigration {
    const NAME: &'static str = "abort_migration";
    type Reply = MigrationAck;

    /// A rollback to Milvus must remain possible when the disks are full.
    fn flags(&self) -> Flags {
        Flags::IDEMPOTENT | Flags::FREES_SPACE | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<MigrationAck, ApplyError> {
        let import = super::current(ctx.txn)?;
        if import.phase() == Phase::Done {
            return Err(Rejection::invalid("the import has finished, so it cannot be aborted").into());
        }
        if import.is_forwarding() {
            return Err(Rejection::invalid("Milvus may run through this cluster: use `roostctl migrate abort`").into());
        }
        if import.is_in_progress() {
            MIGRATION.put(ctx.txn, &(), &Import { phase: Phase::Aborting.into(), ..import });
        }
        Ok(MigrationAck)
    }
}

impl fmt::Display for AbortMigration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "abort migration")
    }
}
