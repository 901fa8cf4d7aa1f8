//! The file that keeps a node from starting, because another history has taken the place of its own.
//!
//! The disk itself is sound, and may have the only copy of some writes. So `cluster recover` accepts it, and an
//! operator who has decided for this history deletes the file.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use super::marker::Refused;

/// Its name in the data directory.
pub const FENCE: &str = "fenced";

/// Fences the disk durably.
pub(crate) fn raise(data_dir: &Path, why: &str) -> io::Result<()> {
    let mut file = File::create(data_dir.join(FENCE))?;
    writeln!(file, "{why}")?;
    file.sync_all()?;
    File::open(data_dir)?.sync_all()
}

/// Fails if the disk is fenced.
pub(crate) fn check(data_dir: &Path) -> Result<(), Refused> {
    match fs::read(data_dir.join(FENCE)) {
        Ok(why) => Err(Refused::Fenced(String::from_utf8_lossy(&why).trim().to_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error.into()),
    }
}
