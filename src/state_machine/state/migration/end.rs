//! The two ends of an import, after which the cluster serves again, and the hand-over of the files for an export.

use std::io;

use super::begin::check_no_workers;
use super::{Digest, clear, former};
use crate::error::Rejection;
use crate::pb::migration::{Import, Phase};
use crate::pb::store::TsoBound;
use crate::state::check::SHOWN_FINDINGS;
use crate::state::context::{CommandContext, Refusal};
use crate::state::limits::scaled;
use crate::state::tables::{MIGRATION, STREAMING, TSO_BOUND};
use crate::state::{Event, garbage, id, journal, quarantine};

/// Number of rows that one step of an abort deletes.
const CLEARED_ROWS: usize = 1 << 14;
/// For how long Milvus' nodes may have written after their coordinator's last timestamp. A later file without a record
/// shows that Milvus still runs, as in a rehearsal with a snapshot, so it counts as foreign.
const LAST_WRITES_MS: u64 = 60_000;
/// Why garbage collection is held back. Until the release, Milvus can go on with the keys in its own etcd.
const IMPORTED: &str = "the cluster was imported from Milvus, whose old metadata still names the files";
const EXPORTED: &str = "the metadata was exported to Milvus, which may own the files now";

type Done = Result<(), Refusal>;

pub(super) fn verify(ctx: &mut CommandContext<'_, '_>, digest: Digest) -> Done {
    let import = super::named(ctx.txn, digest)?;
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

fn verifying(ctx: &CommandContext<'_, '_>, digest: Digest) -> Result<Import, Refusal> {
    let import = super::named(ctx.txn, digest)?;
    match import.phase() {
        Phase::Verifying => Ok(import),
        _ => Err(Rejection::invalid(format!("the import {digest} is not being verified")).into()),
    }
}

pub(super) fn fail(ctx: &mut CommandContext<'_, '_>, digest: Digest, problems: &[String]) -> Done {
    let problems = problems.iter().take(SHOWN_FINDINGS).cloned().collect();
    let import = Import { phase: Phase::Failed.into(), problems, ..verifying(ctx, digest)? };
    MIGRATION.put(ctx.txn, &(), &import);
    Ok(())
}

pub(super) fn finish(ctx: &mut CommandContext<'_, '_>, digest: Digest) -> Done {
    let import = Import { phase: Phase::Done.into(), ended_ms: ctx.now_ms, ..verifying(ctx, digest)? };
    // No oracle serves while an import is open, and the next one starts at the bound.
    let imported_ms = import.counters.unwrap_or_default().tso_bound_ms;
    let bound_ms = TSO_BOUND.get_or_default(ctx.txn, &())?.bound_ms.max(imported_ms);
    TSO_BOUND.put(ctx.txn, &(), &TsoBound { bound_ms });
    garbage::take_over(ctx, import.first_id, imported_ms.saturating_add(LAST_WRITES_MS).min(import.began_ms))?;
    garbage::hold_anew(ctx, IMPORTED)?;
    former::forget(ctx.txn)?;
    quarantine::begin_after_handover(ctx)?;
    reopen(ctx, &import)?;
    let detail = format!("{} records of {}", import.records, import.description);
    Ok(journal::event(journal::MIGRATION, "finished", digest).detail(detail).write(ctx)?)
}

pub(super) fn abort(ctx: &mut CommandContext<'_, '_>) -> Done {
    let import = super::import(ctx.txn)?;
    if import.phase() == Phase::Done {
        return Err(Rejection::invalid("the import has finished, so it cannot be aborted").into());
    }
    if import.is_open() {
        MIGRATION.put(ctx.txn, &(), &Import { phase: Phase::Aborting.into(), ..import });
    }
    Ok(())
}

pub(super) fn clear(ctx: &mut CommandContext<'_, '_>) -> Done {
    let mut import = super::import(ctx.txn)?;
    if import.phase() != Phase::Aborting {
        return Ok(());
    }
    if !clear::step(ctx, &mut import, scaled(CLEARED_ROWS))? {
        MIGRATION.put(ctx.txn, &(), &import);
        return Ok(());
    }
    former::put_back(ctx.txn)?;
    if import.counters.is_some() {
        // The ids have leapt over those of the old cluster, whose files must not count as this one's.
        let first_id = id::next(ctx.txn)?;
        garbage::begin_at(ctx.txn, first_id)?;
    }
    reopen(ctx, &Import { ended_ms: ctx.now_ms, former: import.former, ..Import::default() })?;
    let digest = Digest::try_from(import.digest.as_slice())?;
    Ok(journal::event(journal::MIGRATION, "aborted", digest).detail(import.description).write(ctx)?)
}

/// Lets the cluster serve again.
fn reopen(ctx: &mut CommandContext<'_, '_>, import: &Import) -> io::Result<()> {
    // Nodes publish the assignments only if they have not seen their revision.
    let seen = import.former.unwrap_or_default().streaming_revision;
    let mut streaming = STREAMING.get_or_default(ctx.txn, &())?;
    streaming.revision = streaming.revision.max(seen).saturating_add(1);
    STREAMING.put(ctx.txn, &(), &streaming);
    MIGRATION.put(ctx.txn, &(), import);
    ctx.events.push(Event::MigrationChanged);
    Ok(())
}

pub(super) fn prepare_export(ctx: &mut CommandContext<'_, '_>) -> Done {
    let import = super::import(ctx.txn)?;
    if import.is_open() {
        return Err(Rejection::invalid("an import is open, so the cluster has nothing to export").into());
    }
    check_no_workers(ctx.txn)?;
    Ok(garbage::hold_anew(ctx, EXPORTED)?)
}

pub(super) fn set_exported(ctx: &mut CommandContext<'_, '_>, exported: bool) -> Done {
    let import = super::import(ctx.txn)?;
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
