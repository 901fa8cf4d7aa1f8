//! The fence file, which stops a node from starting once a restored cluster or a conflicting Raft log supersedes it.
//!
//! The disk itself is healthy, and may hold the only copy of some writes. So `cluster recover` accepts it, and an
//! operator who wants to keep this history deletes the file.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use super::marker::DiskError;

/// The file's name in the data directory.
pub const FENCE_FILE: &str = "fenced";

/// Fences the disk durably.
pub(crate) fn create(data_dir: &Path, reason: &str) -> io::Result<()> {
    let mut file = File::create(data_dir.join(FENCE_FILE))?;
    writeln!(file, "{reason}")?;
    file.sync_all()?;
    File::open(data_dir)?.sync_all()
}

pub(crate) fn check(data_dir: &Path) -> Result<(), DiskError> {
    match fs::read(data_dir.join(FENCE_FILE)) {
        Ok(reason) => Err(DiskError::Fenced(String::from_utf8_lossy(&reason).trim().to_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error.into()),
    }
}
