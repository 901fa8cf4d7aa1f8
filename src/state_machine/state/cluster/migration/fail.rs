//! Records why the tables of a migration from Milvus are inconsistent. It can then only be aborted.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::MigrationDigest;
use crate::pb::migration::{Import, Phase};
use crate::state::check::MAX_FINDINGS;
use crate::state::engine::reply::MigrationAck;
use crate::state::engine::tables::MIGRATION;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// The leader's consistency check has found problems.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailMigration {
    pub digest: MigrationDigest,
    pub problems: Vec<String>,
}

impl Apply for FailMigration {
    const NAME: &'static str = "fail_migration";
    type Reply = MigrationAck;

    fn flags(&self) -> Flags {
        Flags::IDEMPOTENT | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<MigrationAck, ApplyError> {
        let problems = self.problems.iter().take(MAX_FINDINGS).cloned().collect();
        let import = Import { phase: Phase::Failed.into(), problems, ..super::find_verifying(ctx.txn, self.digest)? };
        MIGRATION.put(ctx.txn, &(), &import);
        Ok(MigrationAck)
    }
}

impl fmt::Display for FailMigration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "fail migration {} problems={}", self.digest, self.problems.len())
    }
}
