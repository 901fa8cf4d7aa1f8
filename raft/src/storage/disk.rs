//! Monitors free disk space. Below a watermark, a node restricts itself before the disk is really full. A ballast file
//! reserves space for recovery.

use std::fs::{File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};

/// Monitors the file system of one data directory. Sizes in bytes.
#[derive(Clone, Debug)]
pub struct DiskGuard {
    dir: PathBuf,
    min_free: u64,
    ballast: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskState {
    pub free: u64,
}

/// The free space relative to the watermark, `min_free`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DiskLevel {
    #[default]
    Normal,
    /// Less than the watermark.
    Low,
    /// Less than half of the watermark.
    Critical,
    /// Less than a sixteenth of the watermark.
    Exhausted,
}

impl DiskGuard {
    pub fn new(dir: &Path, min_free: u64, ballast: u64) -> Self {
        DiskGuard { dir: dir.to_path_buf(), min_free, ballast }
    }

    /// Returns the state of the disk. Only space that an unprivileged process can use counts as free.
    pub fn state(&self) -> io::Result<DiskState> {
        let stat = rustix::fs::statvfs(&self.dir)?;
        let free = stat.f_bavail.saturating_mul(stat.f_frsize);
        Ok(DiskState { free })
    }

    /// Returns the level of a disk with `free` bytes. The level returns to normal only at 1.5 times the watermark, so
    /// that the alarm does not flap.
    pub fn level(&self, free: u64, previous: DiskLevel) -> DiskLevel {
        let threshold = if previous == DiskLevel::Normal { self.min_free } else { self.recovery_threshold() };
        match free {
            _ if free < self.min_free / 16 => DiskLevel::Exhausted,
            _ if free < self.min_free / 2 => DiskLevel::Critical,
            _ if free < threshold => DiskLevel::Low,
            _ => DiskLevel::Normal,
        }
    }

    /// Returns the free space at which the level returns to normal.
    pub fn recovery_threshold(&self) -> u64 {
        self.min_free.saturating_add(self.min_free / 2)
    }

    pub fn min_free(&self) -> u64 {
        self.min_free
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns whether `bytes` can be written without falling below the watermark. If the quorum needs this node, only
    /// a sixteenth of the watermark must stay free.
    pub fn can_write(&self, bytes: u64, is_needed: bool) -> io::Result<bool> {
        let reserve = if is_needed { self.min_free / 16 } else { self.min_free };
        Ok(self.state()?.free >= reserve.saturating_add(bytes))
    }

    /// Creates the ballast file if there is ample space for it.
    pub fn ensure_ballast(&self) -> io::Result<()> {
        if self.ballast == 0
            || self.ballast_path().exists()
            || self.state()?.free < self.min_free.saturating_add(self.ballast)
        {
            return Ok(());
        }
        let temp_path = self.dir.join("ballast.new");
        let file: File = OpenOptions::new().write(true).create(true).truncate(true).open(&temp_path)?;
        rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, self.ballast)?;
        file.sync_all()?;
        std::fs::rename(temp_path, self.ballast_path())
    }

    /// Removes the ballast if less than its size is free, because opening the database writes files.
    pub fn free_space_for_startup(&self) -> io::Result<()> {
        if self.state()?.free < self.ballast { self.drop_ballast() } else { Ok(()) }
    }

    /// Removes the ballast file, because compaction needs room to free more space.
    pub fn drop_ballast(&self) -> io::Result<()> {
        match std::fs::remove_file(self.ballast_path()) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    fn ballast_path(&self) -> PathBuf {
        self.dir.join("ballast")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ballast_is_kept_and_dropped() {
        let dir = tempfile::tempdir().unwrap();
        let guard = DiskGuard::new(dir.path(), 0, 4096);
        guard.ensure_ballast().unwrap();
        assert_eq!(std::fs::metadata(guard.ballast_path()).unwrap().len(), 4096);
        guard.drop_ballast().unwrap();
        guard.drop_ballast().unwrap();
        assert!(!guard.ballast_path().exists());
    }

    #[test]
    fn below_the_watermark_only_a_needed_node_takes_data() {
        let dir = tempfile::tempdir().unwrap();
        let free = DiskGuard::new(dir.path(), 0, 0).state().unwrap().free;
        let guard = DiskGuard::new(dir.path(), 4 * free, 0);
        assert!(!guard.can_write(0, false).unwrap() && guard.can_write(0, true).unwrap());
    }

    #[test]
    fn a_shortage_ends_only_well_above_the_watermark() {
        use DiskLevel::{Critical, Exhausted, Low, Normal};
        let guard = DiskGuard::new(Path::new("."), 160, 0);
        let mut level = Normal;
        for (free, expected) in [(160, Normal), (159, Low), (79, Critical), (9, Exhausted), (239, Low), (240, Normal)] {
            level = guard.level(free, level);
            assert_eq!(level, expected, "{free}");
        }
    }
}
