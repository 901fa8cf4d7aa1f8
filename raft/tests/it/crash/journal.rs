//! Reads the journal of `sync_shim.c`, and simulates a power loss: every file ends where it was last synced. Shared
//! with scripts/chaos.

use std::collections::HashMap;
use std::fmt::Write;
use std::fs;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// Size of the two slots of `synced.mark` (the mark), the file that records how far the Raft log is durable.
const MARK_BYTES: usize = 56;
const SLOT_BYTES: usize = 28;
const MARK: &str = "synced.mark";

/// A parsed journal.
pub struct Journal {
    /// Each file's size at its last sync.
    sizes: HashMap<PathBuf, u64>,
    /// What was written in place since then. It replaced zeros, or lies beyond that size.
    overwritten: HashMap<PathBuf, Range<u64>>,
    /// The mark at its last sync and after every later write. The kernel may write pages back at any time, so the disk
    /// may contain any of these versions.
    marks: Vec<[u8; MARK_BYTES]>,
}

impl Journal {
    fn empty() -> Self {
        Journal { sizes: HashMap::new(), overwritten: HashMap::new(), marks: vec![[0; MARK_BYTES]] }
    }

    /// Reads the journal; a missing file counts as an empty one. An incomplete last line is ignored.
    pub fn read(path: &Path) -> io::Result<Self> {
        let mut journal = Journal::empty();
        let bytes = match fs::read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(journal),
            read => read?,
        };
        let text = String::from_utf8_lossy(&bytes);
        for line in text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')) {
            let fields: Vec<&str> = line.split('\t').collect();
            let strange = || io::Error::other(format!("invalid line in the journal: {line:?}"));
            match fields.as_slice() {
                ["S", size, path] => {
                    let latest = journal.latest_mark();
                    if path.ends_with(MARK) {
                        journal.marks = vec![latest];
                    }
                    journal.sizes.insert(PathBuf::from(path), size.parse().map_err(|_| strange())?);
                    journal.overwritten.remove(Path::new(path));
                }
                ["P", from, to, path] => {
                    let range = from.parse().map_err(|_| strange())?..to.parse().map_err(|_| strange())?;
                    journal.overwritten.entry(PathBuf::from(path)).or_insert(range.clone()).end = range.end;
                }
                ["R", from, to] => {
                    let size = journal.sizes.remove(Path::new(from)).unwrap_or(0);
                    journal.sizes.insert(PathBuf::from(to), size);
                }
                ["T" | "U", path] => {
                    journal.sizes.remove(Path::new(path));
                    journal.overwritten.remove(Path::new(path));
                }
                ["W", offset, hex] => {
                    let mut mark = journal.latest_mark();
                    let offset: usize = offset.parse().map_err(|_| strange())?;
                    for (slot, digits) in mark.iter_mut().skip(offset).zip(hex.as_bytes().chunks(2)) {
                        let digits = std::str::from_utf8(digits).map_err(|_| strange())?;
                        *slot = u8::from_str_radix(digits, 16).map_err(|_| strange())?;
                    }
                    journal.marks.push(mark);
                }
                _ => return Err(strange()),
            }
        }
        Ok(journal)
    }

    fn latest_mark(&self) -> [u8; MARK_BYTES] {
        self.marks.last().copied().unwrap_or([0; MARK_BYTES])
    }

    /// Returns the version of the mark that requires the longest log.
    fn strictest_mark(&self) -> [u8; MARK_BYTES] {
        let number = |slot: &[u8], at: usize| {
            slot.get(at..at + 8).and_then(|bytes| bytes.try_into().ok()).map_or(0, u64::from_be_bytes)
        };
        let demanded = |mark: &&[u8; MARK_BYTES]| {
            mark.chunks(SLOT_BYTES).map(|slot| (number(slot, 0), number(slot, 8))).max().map_or(0, |(_, index)| index)
        };
        self.marks.iter().max_by_key(demanded).copied().unwrap_or([0; MARK_BYTES])
    }

    /// Removes unsynced data from the files below `data`, whose paths in the journal begin with `known_as`. `cut`
    /// returns the remaining size of a file, given its synced size and its full size, or `None` to keep it unchanged.
    pub fn lose_power(
        &self,
        data: &Path,
        known_as: &Path,
        mut cut: impl FnMut(&Path, u64, u64) -> Option<u64>,
    ) -> io::Result<()> {
        for file in files(data)? {
            let name = file.file_name().unwrap_or_default().to_string_lossy().into_owned();
            // RocksDB's text log and lock contain no data, and IDENTITY is created again.
            if name == "LOCK" || name.starts_with("LOG") || name == "IDENTITY" {
                continue;
            }
            let handle = fs::OpenOptions::new().write(true).open(&file)?;
            let whole = handle.metadata()?.len();
            let original = known_as.join(file.strip_prefix(data).unwrap_or(&file));
            let synced = self.sizes.get(&original).copied().unwrap_or(0).min(whole);
            if let Some(range) = self.overwritten.get(&original) {
                let end = range.end.min(whole);
                if let Some(left) = cut(&file, range.start.min(end), end) {
                    handle.write_all_at(&vec![0; (end - left) as usize], left)?;
                    handle.set_len(synced.max(left))?;
                }
                continue;
            }
            match cut(&file, synced, whole) {
                Some(_) if name == MARK => fs::write(&file, self.strictest_mark())?,
                Some(left) if left < whole => handle.set_len(left)?,
                _ => {}
            }
        }
        Ok(())
    }
}

#[allow(dead_code, reason = "only scripts/chaos starts nodes again on the same disk")]
impl Journal {
    /// Returns the journal of a disk whose entire content is durable, as after a power loss.
    pub fn of_disk(data: &Path) -> io::Result<Self> {
        let mut journal = Journal::empty();
        for file in files(data)? {
            if file.ends_with(MARK) {
                let mut mark = [0; MARK_BYTES];
                for (slot, byte) in mark.iter_mut().zip(fs::read(&file)?) {
                    *slot = byte;
                }
                journal.marks = vec![mark];
            }
            journal.sizes.insert(file.clone(), fs::metadata(&file)?.len());
        }
        Ok(journal)
    }

    /// Writes an equivalent, shorter journal for the next process on this disk.
    pub fn write(&self, path: &Path) -> io::Result<()> {
        let mut text = String::new();
        let hex: String = self.strictest_mark().iter().map(|byte| format!("{byte:02x}")).collect();
        // Writing to a string cannot fail.
        let _ = writeln!(text, "W\t0\t{hex}");
        for (file, size) in &self.sizes {
            let _ = writeln!(text, "S\t{size}\t{}", file.display());
        }
        fs::write(path, text)
    }
}

/// Returns all files below a directory.
pub fn files(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            found.extend(files(&path)?);
        } else {
            found.push(path);
        }
    }
    Ok(found)
}
