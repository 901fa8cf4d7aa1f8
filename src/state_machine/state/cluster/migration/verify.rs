//! Ends the transfer of a migration from Milvus, so that the leader checks the tables.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::MigrationDigest;
use crate::error::Rejection;
use crate::pb::migration::{Import, Phase};
use crate::state::engine::reply::MigrationAck;
use crate::state::engine::tables::MIGRATION;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// All batches were sent. Rejected if one is missing or differs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VerifyMigration {
    pub digest: MigrationDigest,
}

impl Apply for VerifyMigration {
    const NAME: &'static str = "verify_migration";
    type Reply = MigrationAck;

    fn flags(&self) -> Flags {
        Flags::IDEMPOTENT | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<MigrationAck, ApplyError> {
        let digest = self.digest;
        let import = super::find(ctx.txn, digest)?;
        if import.phase() != Phase::Receiving {
            return Ok(MigrationAck);
        }
        if import.applied < import.batches {
            return Err(Rejection::invalid(format!("batch {} of {} is missing", import.applied, import.batches)).into());
        }
        if import.applied_digest != import.digest {
            let detail = format!("the batches that have arrived are not those of the import {digest}: abort it");
            return Err(Rejection::invalid(detail).into());
        }
        if import.counters.is_none() {
            return Err(Rejection::invalid("the import has no counters, so ids would be given twice: abort it").into());
        }
        MIGRATION.put(ctx.txn, &(), &Import { phase: Phase::Verifying.into(), ..import });
        Ok(MigrationAck)
    }
}

impl fmt::Display for VerifyMigration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "verify migration {}", self.digest)
    }
}
