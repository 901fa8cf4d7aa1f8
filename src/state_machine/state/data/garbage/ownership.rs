//! Decides which files in the object store belong to this cluster. If a garbage collection scan finds missing or
//! foreign files, it sets a hold, which blocks deletions until an operator has reviewed a dry run.
//!
//! Every file path contains ids, and each cluster seeds its id counter from a different time. A cluster owns a file if
//! it allocated the highest id in the path. A restored cluster starts a new id range, because the original may still
//! use any file that the backup does not list. A migrated cluster inherits the ids and files of Milvus.

use std::io;
use std::ops::Range;

use roost_machine::kv::{Read, Txn};

use super::{GARBAGE, OWNERSHIP};
use crate::error::Rejection;
use crate::pb::store;
use crate::state::cluster::id;
use crate::state::engine::tables::DATABASES;
use crate::state::{ApplyError, CommandContext, DEFAULT_DATABASE_ID};

/// The tolerated skew between the object store's clock and the cluster's.
const CLOCK_SKEW_MS: u64 = 10 * 60 * 1000;

/// Which cluster wrote a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileOrigin {
    Own,
    Foreign,
    /// Another cluster wrote the file, but an operator has transferred it to this cluster.
    Adopted,
}

/// Distinguishes this cluster's files from those of other clusters.
#[derive(Clone, Debug)]
pub struct FileOwnership {
    ids: Range<i64>,
    /// When the cluster was created, or 0 if it may own files older than that.
    since_ms: u64,
    /// Until when another cluster may have written. The dry run of a release ends that time.
    shared_until_ms: u64,
    adopted_until_ms: u64,
    imported_below_id: i64,
    imported_until_ms: u64,
}

impl FileOwnership {
    pub(super) fn read(read: &dyn Read) -> io::Result<Self> {
        let row = OWNERSHIP.get_or_default(read, &())?;
        let created_ms = DATABASES.get(read, &DEFAULT_DATABASE_ID)?.map_or(0, |row| row.created_utc_ms());
        let next = id::next(read)?;
        // Older versions did not record the first id. They seeded the counter at creation, or later at an upgrade.
        let estimate = id::from_time(created_ms).map(|created| created.max(next.saturating_sub(id::RESTORE_MARGIN)));
        let first = Some(row.first_id).filter(|first| id::is_time_based(*first)).or(estimate);
        let status = GARBAGE.get_or_default(read, &())?;
        Ok(FileOwnership {
            ids: first.unwrap_or(i64::MAX)..next,
            since_ms: status.since_ms,
            shared_until_ms: if status.held.is_empty() { row.seen_until_ms } else { u64::MAX },
            adopted_until_ms: row.adopted_until_ms,
            imported_below_id: row.imported_below_id,
            imported_until_ms: row.imported_until_ms,
        })
    }

    /// Classifies a file by the highest id in its path. Only time-based ids differ between clusters.
    pub fn origin(&self, highest_id: i64, written_ms: u64) -> FileOrigin {
        let is_older = written_ms.saturating_add(CLOCK_SKEW_MS) < self.since_ms;
        // A Milvus that keeps running after the migration still uses the ids that it had reserved before.
        let is_from_milvus = highest_id < self.imported_below_id && written_ms > self.imported_until_ms;
        let is_foreign =
            is_older || (id::is_time_based(highest_id) && (is_from_milvus || !self.ids.contains(&highest_id)));
        if !is_foreign {
            FileOrigin::Own
        } else if self.adopted_until_ms > 0 && written_ms <= self.adopted_until_ms {
            FileOrigin::Adopted
        } else {
            FileOrigin::Foreign
        }
    }

    /// Storage V3 gives files random names, so only the id of their directory is known. A restored cluster goes on
    /// writing into the directories of its original, where only the time tells their files apart.
    pub fn may_be_foreign(&self, dir_id: i64, written_ms: u64) -> bool {
        written_ms <= self.shared_until_ms && self.origin(dir_id, written_ms) == FileOrigin::Foreign
    }

    /// Whether the id is higher than any this cluster has allocated, so that no record can refer to it.
    pub fn is_unallocated(&self, highest_id: i64) -> bool {
        id::is_time_based(highest_id) && highest_id >= self.ids.end
    }
}

/// Records the first id of a new or restored cluster.
pub fn set_first_id(txn: &mut Txn<'_>, first_id: i64) -> io::Result<()> {
    let row = OWNERSHIP.get_or_default(txn, &())?;
    OWNERSHIP.put(txn, &(), &store::GarbageOwnership { first_id, ..row });
    Ok(())
}

/// Returns what [`set_first_id`] has recorded, or 0.
pub(crate) fn first_id(read: &dyn Read) -> io::Result<i64> {
    Ok(OWNERSHIP.get_or_default(read, &())?.first_id)
}

/// Clears the ownership and findings that a restored cluster inherited from the original cluster.
pub(super) fn reset(txn: &mut Txn<'_>) -> io::Result<()> {
    OWNERSHIP.delete_if_exists(txn, &())?;
    let first_id = id::next(txn)?;
    set_first_id(txn, first_id)
}

/// After a migration, clears all findings and claims Milvus' files, up to the given id and write time.
pub(super) fn claim(txn: &mut Txn<'_>, imported_below_id: i64, imported_until_ms: u64) {
    let first_id = id::MIN_TIME_BASED;
    let row = store::GarbageOwnership { first_id, imported_below_id, imported_until_ms, ..Default::default() };
    OWNERSHIP.put(txn, &(), &row);
}

pub(super) fn format_missing(findings: &store::GarbageFindings) -> Option<String> {
    let files = findings.missing_files;
    let collections = findings.incomplete_collections.join(", ");
    (files > 0).then(|| format!("{files} recorded files are missing in the object store, of {collections}"))
}

/// Returns why the hold cannot be released, if anything prevents it, with advice for the operator.
pub(super) fn release_blocker(read: &dyn Read) -> io::Result<Option<String>> {
    const RETRY_HINT: &str = "then repeat `roostctl gc run --dry-run --wait`";
    let Some(findings) = OWNERSHIP.get_or_default(read, &())?.findings else { return Ok(None) };
    if let Some(missing) = format_missing(&findings) {
        let advice = "put the files back, or drop the collections, partitions or indexes that lack them";
        return Ok(Some(format!("{missing}: {advice}, {RETRY_HINT}")));
    }
    let advice = "stop it or give it another root path, wait some minutes";
    let active = || format!("another cluster was writing files below the same root path: {advice}, {RETRY_HINT}");
    Ok(findings.foreign_active.then(active))
}

/// Acknowledges the foreign files of the last dry run. They are kept, and only newer files trigger another hold.
pub(super) fn acknowledge(ctx: &mut CommandContext<'_, '_>) -> Result<(), ApplyError> {
    if let Some(reason) = release_blocker(ctx.txn)? {
        return Err(Rejection::invalid(reason).into());
    }
    let mut row = OWNERSHIP.get_or_default(ctx.txn, &())?;
    row.seen_until_ms = row.seen_until_ms.max(row.findings.as_ref().map_or(0, |scan| scan.listed_until_ms));
    OWNERSHIP.put(ctx.txn, &(), &row);
    Ok(())
}
