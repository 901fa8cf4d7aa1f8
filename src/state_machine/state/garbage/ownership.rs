//! Which files in the object store are this cluster's, and the findings that forbid deletions.
//!
//! Every name of a file contains ids, and the ids of each cluster begin at another time. A cluster has written a file
//! if it has assigned the highest id in the name. A restored cluster begins anew, because its original may still use
//! any file that the backup does not name. An imported cluster goes on with the ids and the files of Milvus.

use std::io;
use std::ops::Range;

use roost_raft::kv::{Read, Txn};
use serde::{Deserialize, Serialize};

use super::run::{self, add_text};
use super::{GARBAGE, GarbageReply, OWNERSHIP, RUNS};
use crate::error::Rejection;
use crate::pb::store::{self, GarbageRunState};
use crate::state::context::{CommandContext, Refusal};
use crate::state::tables::DATABASES;
use crate::state::{DEFAULT_DATABASE_ID, id};

/// Maximum number of collections, and of foreign files, that findings name.
const MAX_NAMES: usize = 20;
/// The object store's clock may differ by this from the cluster's.
const CLOCK_MS: u64 = 10 * 60 * 1000;
const FOREIGN: &str = "the object store has files that another cluster has written";

/// The result of a comparison of the records with the object store. `store::GarbageFindings` describes the fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Findings {
    pub run: i64,
    pub missing_files: u64,
    pub incomplete_collections: Vec<String>,
    pub foreign_files: u64,
    pub foreign_bytes: u64,
    pub foreign_examples: Vec<String>,
    pub foreign_written_ms: u64,
    pub foreign_active: bool,
    pub listed_until_ms: u64,
}

impl Findings {
    pub fn add_missing(&mut self, collection: &str, files: u64) {
        self.missing_files = self.missing_files.saturating_add(files);
        add_text(&mut self.incomplete_collections, MAX_NAMES, collection);
    }

    pub fn add_foreign(&mut self, file: &str, bytes: u64, written_ms: u64) {
        self.foreign_files = self.foreign_files.saturating_add(1);
        self.foreign_bytes = self.foreign_bytes.saturating_add(bytes);
        self.foreign_written_ms = self.foreign_written_ms.max(written_ms);
        add_text(&mut self.foreign_examples, MAX_NAMES, file);
    }

    /// Describes the missing files, if there are any.
    pub fn loss(&self) -> Option<String> {
        loss(&self.row())
    }

    fn row(&self) -> store::GarbageFindings {
        let first = |texts: &[String]| texts.iter().take(MAX_NAMES).map(|text| run::shortened(text)).collect();
        store::GarbageFindings {
            run: self.run,
            missing_files: self.missing_files,
            incomplete_collections: first(&self.incomplete_collections),
            foreign_files: self.foreign_files,
            foreign_bytes: self.foreign_bytes,
            foreign_examples: first(&self.foreign_examples),
            foreign_written_ms: self.foreign_written_ms,
            foreign_active: self.foreign_active,
            listed_until_ms: self.listed_until_ms,
        }
    }
}

fn loss(findings: &store::GarbageFindings) -> Option<String> {
    let (files, collections) = (findings.missing_files, findings.incomplete_collections.join(", "));
    (files > 0).then(|| format!("{files} recorded files are missing in the object store, of {collections}"))
}

/// Who has written a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    Own,
    Foreign,
    /// Another cluster, but an operator has given the file to this one.
    Adopted,
}

/// Tells the files of this cluster from those of others.
#[derive(Clone, Debug)]
pub struct Ownership {
    ids: Range<i64>,
    /// When the cluster was created; 0: it may have older files.
    since_ms: u64,
    adopted_until_ms: u64,
    imported_below_id: i64,
    imported_until_ms: u64,
}

impl Ownership {
    pub(super) fn read(read: &dyn Read) -> io::Result<Self> {
        let row = OWNERSHIP.get_or_default(read, &())?;
        let created_ms = DATABASES.get(read, &DEFAULT_DATABASE_ID)?.map_or(0, |row| row.created_utc_ms());
        let next = id::next(read)?;
        // Older versions did not record the first id. Their counter began at the creation, or later with an upgrade.
        let estimate = id::of_time(created_ms).map(|created| created.max(next.saturating_sub(id::RESTORE_MARGIN)));
        let first = Some(row.first_id).filter(|first| id::is_timed(*first)).or(estimate);
        Ok(Ownership {
            ids: first.unwrap_or(i64::MAX)..next,
            since_ms: GARBAGE.get_or_default(read, &())?.since_ms,
            adopted_until_ms: row.adopted_until_ms,
            imported_below_id: row.imported_below_id,
            imported_until_ms: row.imported_until_ms,
        })
    }

    /// Judges a file by the highest id in its name. Ids that did not begin at a time are the same in all clusters.
    pub fn origin(&self, highest_id: i64, written_ms: u64) -> Origin {
        let is_older = written_ms.saturating_add(CLOCK_MS) < self.since_ms;
        // A Milvus that goes on after its import uses up ids that it had reserved before.
        let is_of_milvus = highest_id < self.imported_below_id && written_ms > self.imported_until_ms;
        let is_foreign = is_older || (id::is_timed(highest_id) && (is_of_milvus || !self.ids.contains(&highest_id)));
        match is_foreign {
            false => Origin::Own,
            true if self.adopted_until_ms > 0 && written_ms <= self.adopted_until_ms => Origin::Adopted,
            true => Origin::Foreign,
        }
    }

    /// Whether the id is beyond those of this cluster, so that no record can name it.
    pub fn is_unassigned(&self, highest_id: i64) -> bool {
        id::is_timed(highest_id) && highest_id >= self.ids.end
    }
}

/// Records the first id of a new or restored cluster.
pub fn begin_at(txn: &mut Txn<'_>, first_id: i64) -> io::Result<()> {
    let row = OWNERSHIP.get_or_default(txn, &())?;
    OWNERSHIP.put(txn, &(), &store::GarbageOwnership { first_id, ..row });
    Ok(())
}

/// Returns what [`begin_at`] has recorded, or 0.
pub(in crate::state) fn first_id(read: &dyn Read) -> io::Result<i64> {
    Ok(OWNERSHIP.get_or_default(read, &())?.first_id)
}

/// Forgets what the original of a restored cluster has owned and found.
pub(super) fn reset(txn: &mut Txn<'_>) -> io::Result<()> {
    OWNERSHIP.delete_if_there(txn, &())?;
    let first_id = id::next(txn)?;
    begin_at(txn, first_id)
}

/// Forgets all findings, and claims the files with lower ids that were written up to this time.
pub(super) fn claim(txn: &mut Txn<'_>, imported_below_id: i64, imported_until_ms: u64) {
    let first_id = id::LOWEST_TIMED;
    let row = store::GarbageOwnership { first_id, imported_below_id, imported_until_ms, ..Default::default() };
    OWNERSHIP.put(txn, &(), &row);
}

pub(super) fn found(ctx: &mut CommandContext<'_, '_>, findings: &Findings) -> Result<GarbageReply, Refusal> {
    let running = |run: &store::GarbageRun| run.state() == GarbageRunState::Running;
    let Some(mut run) = RUNS.get(ctx.txn, &findings.run)?.filter(running) else { return Ok(GarbageReply::Over) };
    let (mut row, mut ownership) = (run::load(ctx)?, OWNERSHIP.get_or_default(ctx.txn, &())?);
    let is_new = findings.foreign_files > 0 && findings.foreign_written_ms > ownership.seen_until_ms;
    let reason = findings.loss().or_else(|| is_new.then(|| FOREIGN.to_owned()));
    if let Some(reason) = reason.filter(|_| row.held.is_empty()) {
        // A dry run that raises the hold is its review too.
        run::set_held(&mut row, &reason, run.started_ms);
    }
    // The operator has not seen these findings before the run has ended.
    row.reviewed = false;
    run.findings = Some(findings.row());
    ownership.findings = Some(findings.row());
    RUNS.put(ctx.txn, &run.id, &run);
    OWNERSHIP.put(ctx.txn, &(), &ownership);
    run::save(ctx, &row);
    Ok(if row.held.is_empty() { GarbageReply::Go } else { GarbageReply::Over })
}

/// Returns why no operator may release deletions, and what to do about it.
pub(super) fn objection(read: &dyn Read) -> io::Result<Option<String>> {
    const AGAIN: &str = "then repeat `roostctl gc run --dry-run --wait`";
    let Some(findings) = OWNERSHIP.get_or_default(read, &())?.findings else { return Ok(None) };
    if let Some(loss) = loss(&findings) {
        let advice = "put the files back, or drop the collections, partitions or indexes that lack them";
        return Ok(Some(format!("{loss}: {advice}, {AGAIN}")));
    }
    let advice = "stop it or give it another root path, wait some minutes";
    let active = || format!("another cluster was writing files below the same root path: {advice}, {AGAIN}");
    Ok(findings.foreign_active.then(active))
}

/// Accepts the foreign files of the last dry run. They stay, and only newer ones hold deletions back again.
pub(super) fn acknowledge(ctx: &mut CommandContext<'_, '_>) -> Result<(), Refusal> {
    if let Some(objection) = objection(ctx.txn)? {
        return Err(Rejection::invalid(objection).into());
    }
    let mut row = OWNERSHIP.get_or_default(ctx.txn, &())?;
    row.seen_until_ms = row.seen_until_ms.max(row.findings.as_ref().map_or(0, |found| found.listed_until_ms));
    OWNERSHIP.put(ctx.txn, &(), &row);
    Ok(())
}

pub(super) fn adopt(ctx: &mut CommandContext<'_, '_>) -> Result<GarbageReply, Refusal> {
    let findings = OWNERSHIP.get_or_default(ctx.txn, &())?.findings.unwrap_or_default();
    let run = RUNS.get_or_default(ctx.txn, &findings.run)?;
    if !run.dry || run.state() != GarbageRunState::Completed {
        return Err(Rejection::invalid("look at a dry run before you adopt the files of another cluster").into());
    }
    run::release(ctx)?;
    // Deletions may not have been held back.
    acknowledge(ctx)?;
    let mut row = OWNERSHIP.get_or_default(ctx.txn, &())?;
    row.adopted_until_ms = row.adopted_until_ms.max(findings.listed_until_ms);
    OWNERSHIP.put(ctx.txn, &(), &row);
    Ok(GarbageReply::Done)
}
