//! Deletes what an aborted migration from Milvus has written, and puts back what it had set aside.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{MigrationDigest, stash, wipe};
use crate::pb::migration::{Import, Phase};
use crate::state::cluster::{id, journal};
use crate::state::data::garbage;
use crate::state::engine::limits::test_scaled;
use crate::state::engine::reply::MigrationAck;
use crate::state::engine::tables::MIGRATION;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Number of rows that one step of an abort deletes.
const CLEAR_BATCH: usize = 1 << 14;

/// The leader deletes a batch of the aborted migration's rows. The cluster resumes serving after the last batch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClearMigration;

impl Apply for ClearMigration {
    const NAME: &'static str = "clear_migration";
    type Reply = MigrationAck;

    fn flags(&self) -> Flags {
        Flags::IDEMPOTENT | Flags::FREES_SPACE | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<MigrationAck, ApplyError> {
        let mut import = super::current(ctx.txn)?;
        if import.phase() != Phase::Aborting {
            return Ok(MigrationAck);
        }
        if !wipe::step(ctx, &mut import, test_scaled(CLEAR_BATCH))? {
            MIGRATION.put(ctx.txn, &(), &import);
            return Ok(MigrationAck);
        }
        stash::restore(ctx.txn)?;
        if import.counters.is_some() {
            // The id counter has jumped past the old cluster's ids, whose files must not count as this cluster's.
            let first_id = id::next(ctx.txn)?;
            garbage::set_first_id(ctx.txn, first_id)?;
        }
        let Import { former, is_live, .. } = import;
        super::resume_serving(ctx, &Import { ended_ms: ctx.now_ms, former, is_live, ..Import::default() })?;
        let digest = MigrationDigest::try_from(import.digest.as_slice())?;
        journal::event(journal::MIGRATION, "aborted", digest).detail(import.description).write(ctx)?;
        Ok(MigrationAck)
    }
}

impl fmt::Display for ClearMigration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "clear aborted migration")
    }
}
