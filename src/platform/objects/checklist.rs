//! Finds the expected files that are missing from an object listing. There may be many millions, and neither the
//! metadata nor every store returns them sorted by name, so this is a hash join that spills to a temporary file.

use std::collections::HashSet;
use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

/// Memory holds one block of each partition, and at the end the hashes of one partition.
const PARTITIONS: usize = 256;
const BLOCK_BYTES: usize = 4096;
/// An entry is a name hash and a marker: `EXPECTED`, `LISTED`, or the tag of a query.
const ENTRY_BYTES: usize = 16;
const EXPECTED: i64 = i64::MIN;
const LISTED: i64 = i64::MIN + 1;

/// Callers first add all expected names, then the listed names, and then the queries. All methods may block.
pub struct FileChecklist {
    hasher: RandomState,
    partitions: Vec<SpilledPartition>,
    dir: PathBuf,
    /// The anonymous spill file, which cannot outlive the process. It is created after about 50,000 entries.
    file: Option<File>,
    file_bytes: u64,
}

#[derive(Clone, Default)]
struct SpilledPartition {
    /// The offsets of this partition's full blocks in the spill file.
    offsets: Vec<u64>,
    last_block: Vec<u8>,
}

impl FileChecklist {
    /// The spill file is created in `dir`.
    pub fn new(dir: PathBuf) -> Self {
        let partitions = vec![SpilledPartition::default(); PARTITIONS];
        FileChecklist { hasher: RandomState::new(), partitions, dir, file: None, file_bytes: 0 }
    }

    pub fn add_expected(&mut self, name: &str) -> io::Result<()> {
        self.append(name, EXPECTED)
    }

    pub fn add_listed(&mut self, name: &str) -> io::Result<()> {
        self.append(name, LISTED)
    }

    /// Makes [`Self::missing`] report `tag` if this file was expected but not listed.
    pub fn query(&mut self, name: &str, tag: i64) -> io::Result<()> {
        self.append(name, tag)
    }

    /// Returns the number of missing files, and calls `visit` with the tag of each queried one, in arbitrary order.
    pub fn missing(&self, mut visit: impl FnMut(i64)) -> io::Result<u64> {
        let mut count = 0;
        let mut block = vec![0; BLOCK_BYTES];
        for partition in &self.partitions {
            let mut unlisted = HashSet::new();
            if let Some(file) = &self.file {
                for offset in &partition.offsets {
                    file.read_exact_at(&mut block, *offset)?;
                    join_block(&block, &mut unlisted, &mut visit);
                }
            }
            join_block(&partition.last_block, &mut unlisted, &mut visit);
            count += unlisted.len() as u64;
        }
        Ok(count)
    }

    fn append(&mut self, name: &str, marker: i64) -> io::Result<()> {
        let hash = self.hasher.hash_one(name);
        let Some(partition) = self.partitions.get_mut(hash as usize % PARTITIONS) else { return Ok(()) };
        partition.last_block.extend_from_slice(&hash.to_le_bytes());
        partition.last_block.extend_from_slice(&marker.to_le_bytes());
        if partition.last_block.len() < BLOCK_BYTES {
            return Ok(());
        }
        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(tempfile::tempfile_in(&self.dir)?),
        };
        file.write_all_at(&partition.last_block, self.file_bytes)?;
        partition.offsets.push(self.file_bytes);
        partition.last_block.clear();
        self.file_bytes += BLOCK_BYTES as u64;
        Ok(())
    }
}

fn join_block(block: &[u8], unlisted: &mut HashSet<u64>, visit: &mut impl FnMut(i64)) {
    for entry in block.as_chunks::<ENTRY_BYTES>().0 {
        let entry = u128::from_le_bytes(*entry);
        let hash = entry as u64;
        match (entry >> 64) as i64 {
            EXPECTED => _ = unlisted.insert(hash),
            LISTED => _ = unlisted.remove(&hash),
            tag if unlisted.contains(&hash) => visit(tag),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exactly_the_unlisted_files_are_missing_in_memory_and_on_disk() {
        for (count, spills) in [(1000, false), (50_000, true)] {
            let dir = tempfile::tempdir().unwrap();
            let mut checklist = FileChecklist::new(dir.path().to_owned());
            for file in 0..count {
                checklist.add_expected(&file.to_string()).unwrap();
            }
            // The last hundred files are listed and queried, but not expected.
            let all = || 0..count + 100;
            for file in all().rev().filter(|file| file % 97 != 0) {
                checklist.add_listed(&file.to_string()).unwrap();
            }
            all().for_each(|file: i64| checklist.query(&file.to_string(), file).unwrap());
            let mut tags = Vec::new();
            let missing = checklist.missing(|tag| tags.push(tag)).unwrap();
            tags.sort_unstable();
            assert_eq!(tags, Vec::from_iter((0..count).step_by(97)));
            assert_eq!((missing, checklist.file.is_some()), (tags.len() as u64, spills));
            assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
        }
    }
}
