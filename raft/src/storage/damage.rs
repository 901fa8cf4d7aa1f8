//! Distinguishes data corruption from other disk errors. Damaged data is lost, so the node may discard its disk and
//! rejoin. After any other error, such as running out of file descriptors or space, the data may still be intact.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use rustix::io::Errno;

use crate::{failpoint, injected_bug};

/// The errors with which Linux reports an unreadable sector or a file system checksum mismatch. The last two are
/// EFSBADCRC and EFSCORRUPTED in ext4 and XFS.
#[cfg(target_os = "linux")]
const UNREADABLE: &[Errno] = &[Errno::IO, Errno::NODATA, Errno::ILSEQ, Errno::BADMSG, Errno::UCLEAN];
#[cfg(not(target_os = "linux"))]
const UNREADABLE: &[Errno] = &[Errno::IO];

/// The phrases that mark a RocksDB error as a failed read. The same errno from a write says nothing about stored data.
const ROCKSDB_READS: [&str; 2] = ["While pread", "While reading file"];

/// The cause of an I/O error that means damaged or lost data.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct DamagedData(String);

pub(crate) fn damage_error(message: String) -> io::Error {
    io::Error::other(DamagedData(message))
}

pub(crate) fn is_damage(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|cause| cause.is::<DamagedData>())
}

/// Classifies a failed read of a file outside the database like one of RocksDB, and words it in the same way.
pub(super) fn read_error(file: &Path, error: io::Error) -> io::Error {
    if Errno::from_io_error(&error).is_some_and(|errno| UNREADABLE.contains(&errno)) {
        return damage_error(format!("While reading file {}: {error}", file.display()));
    }
    if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof) {
        return damage_error(format!("{} is lost or too short: {error}", file.display()));
    }
    error
}

/// Classifies a RocksDB error by its message, because the C API provides no error codes.
pub(super) fn from_rocksdb(text: &str) -> io::Error {
    let is_lost = text.starts_with("IO error: No such file or directory");
    let is_read = ROCKSDB_READS.iter().any(|read| text.contains(read)) && !injected_bug::is_active("ignore-bad-sector");
    let is_unreadable = is_read && UNREADABLE.iter().any(|errno| text.contains(&strerror(*errno)));
    let message = format!("RocksDB: {text}");
    if text.starts_with("Corruption") || is_lost || is_unreadable {
        damage_error(message)
    } else {
        io::Error::other(message)
    }
}

/// Returns the unreadable file, if the error message `text` describes a failed read.
pub fn unreadable_file(text: &str, data_dir: &Path) -> Option<PathBuf> {
    let (_, rest) = ROCKSDB_READS.iter().find_map(|read| text.split_once(read))?;
    let (_, name) = rest.split_once(&data_dir.join("").display().to_string())?;
    Some(data_dir.join(name.split_once(": ")?.0))
}

/// Reads the whole file. RocksDB deletes a file after compacting it, and a new one that it cannot verify. Then another
/// file of its kind shows whether the disk reads at all.
pub fn verify_readable(path: &Path) -> io::Result<()> {
    if path.try_exists()? {
        return read_whole(path);
    }
    let Some(directory) = path.parent() else { return Ok(()) };
    for entry in directory.read_dir()? {
        let other = entry?.path();
        if other.extension() == path.extension() {
            return read_whole(&other);
        }
    }
    Ok(())
}

fn read_whole(path: &Path) -> io::Result<()> {
    let file = File::open(path)?;
    let mut buffer = vec![0; 1 << 20];
    let mut offset = 0;
    while let read @ 1.. = file.read_at(&mut buffer, offset)? {
        offset += read as u64;
    }
    Ok(())
}

fn strerror(errno: Errno) -> String {
    let text = io::Error::from(errno).to_string();
    text.split(" (os error").next().unwrap_or_default().to_owned()
}

/// The first errors that an open database has hit.
#[derive(Default)]
pub(crate) struct FirstErrors {
    pub damage: OnceLock<String>,
    pub failed_read: OnceLock<String>,
}

impl FirstErrors {
    /// Converts a RocksDB error, and remembers it if it is the first corruption error.
    pub fn record(&self, error: &rocksdb::Error) -> io::Error {
        self.record_if_damage(from_rocksdb(error.as_ref()))
    }

    pub fn record_read(&self, error: &rocksdb::Error) -> io::Error {
        self.record_failed_read(from_rocksdb(error.as_ref()))
    }

    pub fn record_failed_read(&self, error: io::Error) -> io::Error {
        let error = self.record_if_damage(error);
        self.failed_read.get_or_init(|| error.to_string());
        error
    }

    /// Fails if a test wants this read to fail.
    pub fn probe_read(&self) -> io::Result<()> {
        failpoint::probe(failpoint::Step::ReadTables).map_err(|error| self.record_failed_read(error))
    }

    fn record_if_damage(&self, error: io::Error) -> io::Error {
        if is_damage(&error) {
            self.damage.get_or_init(|| error.to_string());
        }
        error
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_that_was_deleted_after_a_failed_read_is_judged_by_another() {
        let data = tempfile::tempdir().unwrap();
        std::fs::create_dir(data.path().join("db")).unwrap();
        let table = data.path().join("db/000012.sst");
        let text = format!("IO error: While pread offset 0 len 9: {}: Input/output error", table.display());
        assert_eq!(unreadable_file(&text, data.path()).as_ref(), Some(&table));
        assert!(verify_readable(&table).is_ok());
        // A directory cannot be read, like a table on a disk that still fails.
        std::fs::create_dir(data.path().join("db/000009.sst")).unwrap();
        assert!(verify_readable(&table).is_err());
    }

    #[test]
    fn only_wrong_lost_and_unreadable_data_is_damage() {
        for (text, expected) in [
            ("Corruption: block checksum mismatch", true),
            ("IO error: No such file or directory: While open a file for random read: db/000009.sst", true),
            ("IO error: While pread offset 0 len 4096: db/000009.sst: Input/output error", true),
            ("IO error: While reading file sequentially: db/000004.log: Input/output error", true),
            ("IO error: While appending to file: db/000004.log: Input/output error", false),
            ("IO error: While pread offset 0 len 4096: db/000009.sst: Cannot allocate memory", false),
            ("IO error: While open a file for random read: db/000009.sst: Too many open files", false),
            ("IO error: No space left on device: While appending to file: db/000004.log", false),
        ] {
            assert_eq!(is_damage(&from_rocksdb(text)), expected, "{text}");
        }
    }
}
