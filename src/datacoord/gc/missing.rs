//! Finds files that the metadata references but the object store lacks.
//!
//! The metadata is read before and after the listing. A node writes a file before reporting it, and only files of
//! dropped records are deleted, so a file that appears in both reads must have existed during the whole listing.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

use roost_platform::objects::FileChecklist;
use roost_raft::kv::Read;
use roost_state_machine::state::data::garbage::ScanFindings;

use super::referenced::{add_missing, for_each_file};

/// The referenced files that have not appeared in the listing yet.
pub(super) struct ExpectedFiles(FileChecklist);

impl ExpectedFiles {
    pub(super) fn read(read: &dyn Read, temp_dir: PathBuf) -> io::Result<Self> {
        let mut checklist = FileChecklist::new(temp_dir);
        for_each_file(read, |_, name| checklist.add_expected(name))?;
        Ok(ExpectedFiles(checklist))
    }

    pub(super) fn mark_listed(mut self, listed: &[String]) -> io::Result<Self> {
        listed.iter().try_for_each(|name| self.0.add_listed(name))?;
        Ok(self)
    }

    /// Adds the files that were not listed and are still referenced to `findings`.
    pub(super) fn report(mut self, read: &dyn Read, findings: &mut ScanFindings) -> io::Result<()> {
        let unlisted = self.0.missing(drop)?;
        if unlisted == 0 {
            return Ok(());
        }
        // Register the files that are still referenced, so that `find_missing` reports their collection or snapshot.
        for_each_file(read, |owner, name| self.0.query(name, owner))?;
        let mut missing = BTreeMap::<i64, u64>::new();
        self.0.missing(|owner| *missing.entry(owner).or_default() += 1)?;
        missing.into_iter().try_for_each(|(owner, files)| add_missing(read, owner, files, findings))?;
        // A file shared by a collection and its snapshots was counted once per owner, so cap the total.
        findings.missing_files = findings.missing_files.min(unlisted);
        Ok(())
    }
}
