//! Free disk space. Below a watermark, a node withdraws before the disk is really full. A ballast file gives an
//! operator room to recover.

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

/// The state of the disk at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskState {
    pub free: u64,
}

/// How much of the watermark is still free.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DiskLevel {
    #[default]
    Ample,
    /// Less than the watermark.
    Short,
    /// Less than half of it.
    Low,
    /// Less than a sixteenth of it.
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

    /// Returns the level of a disk with `free` bytes. A shortage lasts until there is one and a half times the
    /// watermark, so that the alarm does not come and go.
    pub fn level(&self, free: u64, before: DiskLevel) -> DiskLevel {
        let enough = if before == DiskLevel::Ample { self.min_free } else { self.ample() };
        match free {
            _ if free < self.min_free / 16 => DiskLevel::Exhausted,
            _ if free < self.min_free / 2 => DiskLevel::Low,
            _ if free < enough => DiskLevel::Short,
            _ => DiskLevel::Ample,
        }
    }

    /// Returns the free space at which a shortage ends.
    pub fn ample(&self) -> u64 {
        self.min_free.saturating_add(self.min_free / 2)
    }

    pub fn min_free(&self) -> u64 {
        self.min_free
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns whether `bytes` may be written without falling below the watermark. If the cluster needs this node, only
    /// the last sixteenth must stay free.
    pub fn takes(&self, bytes: u64, is_needed: bool) -> io::Result<bool> {
        let reserve = if is_needed { self.min_free / 16 } else { self.min_free };
        Ok(self.state()?.free >= reserve.saturating_add(bytes))
    }

    /// Creates the ballast file if there is ample space for it.
    pub fn keep_ballast(&self) -> io::Result<()> {
        if self.ballast == 0 || self.path().exists() || self.state()?.free < self.min_free.saturating_add(self.ballast)
        {
            return Ok(());
        }
        let unfinished = self.dir.join("ballast.new");
        let file: File = OpenOptions::new().write(true).create(true).truncate(true).open(&unfinished)?;
        rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, self.ballast)?;
        file.sync_all()?;
        std::fs::rename(unfinished, self.path())
    }

    /// Gives up the ballast if the disk has less room than that. Opening the database writes files.
    pub fn make_room_for_start(&self) -> io::Result<()> {
        if self.state()?.free < self.ballast { self.drop_ballast() } else { Ok(()) }
    }

    /// Removes the ballast file, because compaction needs room to free more space.
    pub fn drop_ballast(&self) -> io::Result<()> {
        match std::fs::remove_file(self.path()) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    fn path(&self) -> PathBuf {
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
        guard.keep_ballast().unwrap();
        assert_eq!(std::fs::metadata(guard.path()).unwrap().len(), 4096);
        guard.drop_ballast().unwrap();
        guard.drop_ballast().unwrap();
        assert!(!guard.path().exists());
    }

    #[test]
    fn below_the_watermark_only_a_needed_node_takes_data() {
        let dir = tempfile::tempdir().unwrap();
        let free = DiskGuard::new(dir.path(), 0, 0).state().unwrap().free;
        let guard = DiskGuard::new(dir.path(), 4 * free, 0);
        assert!(!guard.takes(0, false).unwrap() && guard.takes(0, true).unwrap());
    }

    #[test]
    fn a_shortage_ends_only_well_above_the_watermark() {
        use DiskLevel::{Ample, Exhausted, Low, Short};
        let guard = DiskGuard::new(Path::new("."), 160, 0);
        let mut level = Ample;
        for (free, expected) in [(160, Ample), (159, Short), (79, Low), (9, Exhausted), (239, Short), (240, Ample)] {
            level = guard.level(free, level);
            assert_eq!(level, expected, "{free}");
        }
    }
}
