//! Completes a migration from Milvus: the cluster takes over its timestamps and files.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{MigrationDigest, stash};
use crate::pb::migration::{Import, Phase};
use crate::pb::store::TsoBound;
use crate::state::cluster::journal;
use crate::state::data::garbage;
use crate::state::data::history;
use crate::state::engine::reply::MigrationAck;
use crate::state::engine::tables::TSO_BOUND;
use crate::state::streaming::quarantine;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// How long Milvus nodes may have kept writing after their coordinator's last timestamp. A newer orphan file shows that
/// Milvus is still running, as in a trial migration, so garbage collection treats it as another cluster's.
const WRITE_GRACE_MS: u64 = 60_000;
/// While no files are deleted, Milvus can resume from its own etcd.
const HOLD_IMPORTED: &str = "the cluster was imported from Milvus, whose old metadata still names the files";

/// The leader's consistency check of all tables has passed. The cluster resumes serving.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinishMigration {
    pub digest: MigrationDigest,
}

impl Apply for FinishMigration {
    const NAME: &'static str = "finish_migration";
    type Reply = MigrationAck;

    fn flags(&self) -> Flags {
        Flags::IDEMPOTENT | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<MigrationAck, ApplyError> {
        let import = super::find_verifying(ctx.txn, self.digest)?;
        let imported_ms = import.counters.unwrap_or_default().tso_bound_ms;
        take_over(ctx, &import, imported_ms.saturating_add(WRITE_GRACE_MS).min(import.began_ms))?;
        // Have the leader check Woodpecker's metadata against the WAL files before it assigns any pchannel.
        quarantine::begin_after_handover(ctx)?;
        record_end(ctx, import)?;
        Ok(MigrationAck)
    }
}

impl fmt::Display for FinishMigration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "finish migration {}", self.digest)
    }
}

/// Continues Milvus' timestamps, and claims the files that have its ids and were written until `files_until_ms`.
pub(super) fn take_over(
    ctx: &mut CommandContext<'_, '_>,
    import: &Import,
    files_until_ms: u64,
) -> Result<(), ApplyError> {
    // The TSO does not serve during a migration, and restarts at this bound afterwards.
    let imported_ms = import.counters.unwrap_or_default().tso_bound_ms;
    let bound_ms = TSO_BOUND.get_or_default(ctx.txn, &())?.bound_ms.max(imported_ms);
    TSO_BOUND.put(ctx.txn, &(), &TsoBound { bound_ms });
    garbage::claim_migrated_files(ctx, import.first_id, files_until_ms)?;
    garbage::replace_hold(ctx, HOLD_IMPORTED)?;
    history::restart(ctx.txn)?;
    Ok(stash::discard(ctx.txn)?)
}

pub(super) fn record_end(ctx: &mut CommandContext<'_, '_>, import: Import) -> Result<(), ApplyError> {
    let import = Import { phase: Phase::Done.into(), ended_ms: ctx.now_ms, ..import };
    super::resume_serving(ctx, &import)?;
    let digest = MigrationDigest::try_from(import.digest.as_slice())?;
    let detail = format!("{} records of {}", import.records, import.description);
    Ok(journal::event(journal::MIGRATION, "finished", digest).detail(detail).write(ctx)?)
}
