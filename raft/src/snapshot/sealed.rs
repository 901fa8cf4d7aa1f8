//! The trailer ("seal") that etcd's tools expect after a snapshot: zero padding to a multiple of 512 bytes, then the
//! SHA-256 of everything before it. `etcdctl snapshot save` rejects a stream of any other length. Readers accept both
//! sealed and unsealed files.

use std::fs::File;
use std::io::{self, BufReader, Read, Seek, SeekFrom, Write};
use std::path::Path;

use sha2::{Digest, Sha256};

/// A sealed snapshot is padded to a multiple of this size.
pub(super) const BLOCK_BYTES: usize = 512;
const DIGEST_BYTES: usize = 32;

/// Writes a snapshot, followed by its seal.
pub struct SealWriter<'a> {
    out: &'a mut dyn Write,
    hasher: Sha256,
    bytes: usize,
}

impl<'a> SealWriter<'a> {
    pub fn new(out: &'a mut dyn Write) -> Self {
        SealWriter { out, hasher: Sha256::new(), bytes: 0 }
    }

    pub fn finish(mut self) -> io::Result<()> {
        let padding = self.bytes.next_multiple_of(BLOCK_BYTES) - self.bytes;
        self.write_all([0; BLOCK_BYTES].get(..padding).unwrap_or_default())?;
        self.out.write_all(&self.hasher.finalize())?;
        self.out.flush()
    }
}

impl Write for SealWriter<'_> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let written = self.out.write(data)?;
        let (chunk, _) = data.split_at_checked(written).unwrap_or((data, &[]));
        self.hasher.update(chunk);
        self.bytes += chunk.len();
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// Returns the snapshot in a file: the whole file, or the part before a valid seal.
pub(crate) fn open_content(path: &Path) -> io::Result<io::Take<BufReader<File>>> {
    let mut file = BufReader::with_capacity(256 << 10, File::open(path)?);
    let bytes = file.get_ref().metadata()?.len();
    let body_len = bytes.saturating_sub(DIGEST_BYTES as u64);
    // Only a file of this length can be sealed. It is read twice: first here, to verify the digest.
    if body_len > 0 && body_len.is_multiple_of(BLOCK_BYTES as u64) {
        let mut sink = io::sink();
        let mut writer = SealWriter::new(&mut sink);
        io::copy(&mut file.by_ref().take(body_len), &mut writer)?;
        let mut digest = [0; DIGEST_BYTES];
        file.read_exact(&mut digest)?;
        file.seek(SeekFrom::Start(0))?;
        if *writer.hasher.finalize() == digest {
            return Ok(file.take(body_len));
        }
    }
    Ok(file.take(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::apply::StateHash;
    use crate::kv::{MemTables, Space, Txn};
    use crate::snapshot::{SnapshotFile, SnapshotHeader, write_snapshot};

    /// Writes a snapshot with `rows` rows.
    fn write(rows: u32, out: &mut dyn Write) {
        let tables = MemTables::default();
        let mut txn = Txn::new(&tables);
        let mut hash = StateHash::default();
        for row in 0..rows {
            let key = row.to_be_bytes();
            let value = [row as u8; 100];
            txn.put(Space::STATE, key, value);
            hash.add(Space::STATE, &key, &value);
        }
        let membership = Default::default();
        let header = SnapshotHeader { cluster_id: None, node_id: 1, last_log_id: None, membership, hash };
        write_snapshot(&txn, &header, out).unwrap();
    }

    #[test]
    fn a_sealed_snapshot_is_read_like_an_unsealed_one() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("sealed");
        for rows in [0, 1, 7, 3000] {
            let mut plain = Vec::new();
            write(rows, &mut plain);
            let mut file = Vec::new();
            let mut writer = SealWriter::new(&mut file);
            write(rows, &mut writer);
            writer.finish().unwrap();
            assert_eq!(file.len() % BLOCK_BYTES, DIGEST_BYTES, "the length that etcdctl expects");
            assert!(file.starts_with(&plain));
            std::fs::write(&path, &file).unwrap();
            assert_eq!(SnapshotFile::verify(&path).unwrap().rows, u64::from(rows));
            let mut read = Vec::new();
            open_content(&path).unwrap().read_to_end(&mut read).unwrap();
            assert!(read.starts_with(&plain) && read.len() == file.len() - DIGEST_BYTES);

            // Corrupt a byte of the padding or the digest, then make the file one byte too short or too long.
            for offset in [plain.len(), file.len() - DIGEST_BYTES, file.len() - 1] {
                let mut damaged = file.clone();
                damaged[offset] ^= 1;
                std::fs::write(&path, &damaged).unwrap();
                assert!(SnapshotFile::verify(&path).is_err(), "{rows} rows, byte {offset}");
            }
            std::fs::write(&path, &file[..file.len() - 1]).unwrap();
            assert!(SnapshotFile::verify(&path).is_err());
            std::fs::write(&path, [&file[..], &[0]].concat()).unwrap();
            assert!(SnapshotFile::verify(&path).is_err());
        }
    }
}
