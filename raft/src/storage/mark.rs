//! The file `synced.mark`, which records how far the Raft log and the vote are durable. Recovery takes a damaged or
//! lost end of either for a torn write, and drops it. The mark reveals that, and the node refuses to start.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::damage::read_error;
use crate::injected_bug;

/// How far the Raft log and the vote are known to be durable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SyncedPosition {
    /// Highest durable log index.
    pub index: u64,
    /// Term of the newest durable vote.
    pub vote_term: u64,
}

/// Returns whether the file has a valid mark. Changes nothing.
pub(crate) fn has_mark(path: &Path) -> io::Result<bool> {
    Ok(path.try_exists()? && MarkFile::open(path)?.sequence > 0)
}

/// Durably creates `synced.mark` for a disk that has not acknowledged anything yet.
pub fn create_mark(path: &Path) -> io::Result<()> {
    let mut mark = MarkFile::open(path)?;
    if mark.sequence == 0 {
        mark.store(SyncedPosition::default())?;
        mark.file.sync_all()?;
    }
    Ok(())
}

const SLOT_BYTES: usize = 28;

/// Two alternating slots of {sequence, index, vote term, crc}. A torn write damages only one of them.
pub(super) struct MarkFile {
    pub file: File,
    pub sequence: u64,
    pub value: SyncedPosition,
}

impl MarkFile {
    pub fn open(path: &Path) -> io::Result<Self> {
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)?;
        let mut mark = MarkFile { file, sequence: 0, value: SyncedPosition::default() };
        for slot in 0..2 {
            let mut bytes = [0; SLOT_BYTES];
            match mark.file.read_exact_at(&mut bytes, slot * SLOT_BYTES as u64) {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => continue,
                Err(_) if injected_bug::is_active("unread-mark-is-missing") => continue,
                read => read.map_err(|error| read_error(path, error))?,
            }
            if let Some((sequence, value)) = parse_slot(&bytes)
                && sequence > mark.sequence
            {
                (mark.sequence, mark.value) = (sequence, value);
            }
        }
        Ok(mark)
    }

    pub fn store(&mut self, value: SyncedPosition) -> io::Result<()> {
        self.sequence += 1;
        let mut bytes = Vec::with_capacity(SLOT_BYTES);
        for field in [self.sequence, value.index, value.vote_term] {
            bytes.extend_from_slice(&field.to_be_bytes());
        }
        bytes.extend_from_slice(&crc32fast::hash(&bytes).to_be_bytes());
        self.file.write_all_at(&bytes, (self.sequence % 2) * SLOT_BYTES as u64)?;
        self.value = value;
        Ok(())
    }
}

fn parse_slot(bytes: &[u8; SLOT_BYTES]) -> Option<(u64, SyncedPosition)> {
    let (body, crc) = bytes.split_at_checked(SLOT_BYTES - 4)?;
    if crc32fast::hash(body).to_be_bytes() != *crc {
        return None;
    }
    let field = |at: usize| body.get(at..at + 8)?.try_into().ok().map(u64::from_be_bytes);
    Some((field(0)?, SyncedPosition { index: field(8)?, vote_term: field(16)? }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mark_survives_reopening_and_a_torn_slot() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("synced.mark");
        let mut mark = MarkFile::open(&path).unwrap();
        mark.store(SyncedPosition { index: 5, vote_term: 2 }).unwrap();
        mark.store(SyncedPosition { index: 9, vote_term: 2 }).unwrap();
        assert_eq!(MarkFile::open(&path).unwrap().value.index, 9);
        // Sequence 2 is in slot 0; damage it.
        mark.file.write_all_at(&[0xff; 4], 10).unwrap();
        assert_eq!(MarkFile::open(&path).unwrap().value.index, 5);
    }
}
