//! Finishes or aborts a migration from Milvus (an `Import`), and hands the cluster back to Milvus for an export.

use std::io;

use super::begin::check_no_workers;
use super::{MigrationDigest, clear, stash};
use crate::error::Rejection;
use crate::pb::migration::{Import, Phase};
use crate::pb::store::TsoBound;
use crate::state::Event;
use crate::state::check::MAX_FINDINGS;
use crate::state::cluster::{id, journal};
use crate::state::data::garbage;
use crate::state::engine::context::{ApplyError, CommandContext};
use crate::state::engine::limits::test_scaled;
use crate::state::engine::tables::{MIGRATION, STREAMING, TSO_BOUND};
use crate::state::streaming::quarantine;

/// Number of rows that one step of an abort deletes.
const CLEAR_BATCH: usize = 1 << 14;
/// How long Milvus nodes may have kept writing after their coordinator's last timestamp. A newer orphan file shows that
/// Milvus is still running, as in a trial migration, so garbage collection treats it as another cluster's.
const WRITE_GRACE_MS: u64 = 60_000;
/// Reasons to put garbage collection on hold. While no files are deleted, Milvus can resume from its own etcd.
const HOLD_IMPORTED: &str = "the cluster was imported from Milvus, whose old metadata still names the files";
const HOLD_EXPORTED: &str = "the metadata was exported to Milvus, which may own the files now";

type ApplyResult = Result<(), ApplyError>;

pub(super) fn verify(ctx: &mut CommandContext<'_, '_>, digest: MigrationDigest) -> ApplyResult {
    let import = super::find(ctx.txn, digest)?;
    if import.phase() != Phase::Receiving {
        return Ok(());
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
    Ok(())
}

fn find_verifying(ctx: &CommandContext<'_, '_>, digest: MigrationDigest) -> Result<Import, ApplyError> {
    let import = super::find(ctx.txn, digest)?;
    match import.phase() {
        Phase::Verifying => Ok(import),
        _ => Err(Rejection::invalid(format!("the import {digest} is not being verified")).into()),
    }
}

pub(super) fn fail(ctx: &mut CommandContext<'_, '_>, digest: MigrationDigest, problems: &[String]) -> ApplyResult {
    let problems = problems.iter().take(MAX_FINDINGS).cloned().collect();
    let import = Import { phase: Phase::Failed.into(), problems, ..find_verifying(ctx, digest)? };
    MIGRATION.put(ctx.txn, &(), &import);
    Ok(())
}

pub(super) fn finish(ctx: &mut CommandContext<'_, '_>, digest: MigrationDigest) -> ApplyResult {
    let import = Import { phase: Phase::Done.into(), ended_ms: ctx.now_ms, ..find_verifying(ctx, digest)? };
    // The TSO does not serve during a migration, and restarts at this bound afterwards.
    let imported_ms = import.counters.unwrap_or_default().tso_bound_ms;
    let bound_ms = TSO_BOUND.get_or_default(ctx.txn, &())?.bound_ms.max(imported_ms);
    TSO_BOUND.put(ctx.txn, &(), &TsoBound { bound_ms });
    garbage::claim_migrated_files(
        ctx,
        import.first_id,
        imported_ms.saturating_add(WRITE_GRACE_MS).min(import.began_ms),
    )?;
    garbage::replace_hold(ctx, HOLD_IMPORTED)?;
    stash::discard(ctx.txn)?;
    // Have the leader check Woodpecker's metadata against the WAL files before it assigns any pchannel.
    quarantine::begin_after_handover(ctx)?;
    reopen(ctx, &import)?;
    let detail = format!("{} records of {}", import.records, import.description);
    Ok(journal::event(journal::MIGRATION, "finished", digest).detail(detail).write(ctx)?)
}

pub(super) fn abort(ctx: &mut CommandContext<'_, '_>) -> ApplyResult {
    let import = super::current(ctx.txn)?;
    if import.phase() == Phase::Done {
        return Err(Rejection::invalid("the import has finished, so it cannot be aborted").into());
    }
    if import.is_in_progress() {
        MIGRATION.put(ctx.txn, &(), &Import { phase: Phase::Aborting.into(), ..import });
    }
    Ok(())
}

pub(super) fn clear(ctx: &mut CommandContext<'_, '_>) -> ApplyResult {
    let mut import = super::current(ctx.txn)?;
    if import.phase() != Phase::Aborting {
        return Ok(());
    }
    if !clear::step(ctx, &mut import, test_scaled(CLEAR_BATCH))? {
        MIGRATION.put(ctx.txn, &(), &import);
        return Ok(());
    }
    stash::restore(ctx.txn)?;
    if import.counters.is_some() {
        // The id counter has jumped past the old cluster's ids, whose files must not count as this cluster's.
        let first_id = id::next(ctx.txn)?;
        garbage::set_first_id(ctx.txn, first_id)?;
    }
    reopen(ctx, &Import { ended_ms: ctx.now_ms, former: import.former, ..Import::default() })?;
    let digest = MigrationDigest::try_from(import.digest.as_slice())?;
    Ok(journal::event(journal::MIGRATION, "aborted", digest).detail(import.description).write(ctx)?)
}

/// Lets the cluster serve again.
fn reopen(ctx: &mut CommandContext<'_, '_>, import: &Import) -> io::Result<()> {
    // Bump the revision, because nodes publish the pchannel assignments only for a revision they have not seen.
    let old_revision = import.former.unwrap_or_default().streaming_revision;
    let mut streaming = STREAMING.get_or_default(ctx.txn, &())?;
    streaming.revision = streaming.revision.max(old_revision).saturating_add(1);
    STREAMING.put(ctx.txn, &(), &streaming);
    MIGRATION.put(ctx.txn, &(), import);
    ctx.events.push(Event::MigrationChanged);
    Ok(())
}

pub(super) fn prepare_export(ctx: &mut CommandContext<'_, '_>) -> ApplyResult {
    let import = super::current(ctx.txn)?;
    if import.is_in_progress() {
        return Err(Rejection::invalid("an import is open, so the cluster has nothing to export").into());
    }
    check_no_workers(ctx.txn)?;
    Ok(garbage::replace_hold(ctx, HOLD_EXPORTED)?)
}

pub(super) fn set_exported(ctx: &mut CommandContext<'_, '_>, exported: bool) -> ApplyResult {
    let import = super::current(ctx.txn)?;
    if import.is_exported() == exported {
        return Ok(());
    }
    if !exported {
        quarantine::begin_after_handover(ctx)?;
    }
    MIGRATION.put(ctx.txn, &(), &Import { closed_index: if exported { ctx.index } else { 0 }, ..import });
    ctx.events.push(Event::MigrationChanged);
    Ok(journal::event(journal::MIGRATION, if exported { "exported" } else { "reopened" }, "cluster").write(ctx)?)
}
