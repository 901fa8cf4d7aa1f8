//! Finds files that records promise, and that the object store lacks.
//!
//! The records are read before a listing and again after it. A node writes a file before it reports it, and only files
//! of dropped records are deleted. So a file that both readings name has existed during the whole listing.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

use roost_core::objects::FileChecklist;
use roost_core::state::garbage::Findings;
use roost_raft::kv::Read;

use super::promised::{add_missing, for_each_file};

/// The recorded files that a listing has not shown yet.
pub(super) struct Expected(FileChecklist);

impl Expected {
    /// `scratch` is a folder for a temporary file.
    pub(super) fn read(read: &dyn Read, scratch: PathBuf) -> io::Result<Self> {
        let mut checklist = FileChecklist::new(scratch);
        for_each_file(read, |_, name| checklist.expected(name))?;
        Ok(Expected(checklist))
    }

    pub(super) fn without(mut self, listed: &[String]) -> io::Result<Self> {
        listed.iter().try_for_each(|name| self.0.listed(name))?;
        Ok(self)
    }

    /// Adds the files that were not listed and are still needed.
    pub(super) fn report(mut self, read: &dyn Read, findings: &mut Findings) -> io::Result<()> {
        let unlisted = self.0.missing(drop)?;
        if unlisted == 0 {
            return Ok(());
        }
        for_each_file(read, |owner, name| self.0.query(name, owner))?;
        let mut missing = BTreeMap::<i64, u64>::new();
        self.0.missing(|owner| *missing.entry(owner).or_default() += 1)?;
        missing.into_iter().try_for_each(|(owner, files)| add_missing(read, owner, files, findings))?;
        // A collection and its snapshots share files.
        findings.missing_files = findings.missing_files.min(unlisted);
        Ok(())
    }
}
