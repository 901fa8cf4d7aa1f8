//! The snapshot file format. It is written and read as a stream:
//!
//! ```text
//! "ROOSTSN1"  u32 length, header (codec), u32 crc32
//! 1  u32 length, u32 crc32, rows of {u8 space, u32 key length, u32 value length, key, value}     repeated
//! 2  u64 rows, 32 bytes BLAKE3 of everything before this record                                   once, at the end
//! ```
//!
//! Up to 511 zeros may follow, as padding for etcdctl (see `sealed`). Integers are big-endian. Data is used only after
//! its checksum has been verified.

use std::io::{self, Read as _, Write};
use std::ops::ControlFlow;

use super::sealed::BLOCK_BYTES;
use super::{SPACES, SnapshotHeader};
use crate::apply::StateHash;
use crate::codec::{self, corrupt};
use crate::failpoint;
use crate::kv::{KeyRange, Read, Space};

const MAGIC: &[u8; 8] = b"ROOSTSN1";
const CHUNK_TAG: u8 = 1;
const TRAILER_TAG: u8 = 2;
/// A chunk is closed once it has this size.
const CHUNK_BYTES: usize = 256 << 10;
/// A chunk is also sent after so many bytes of omitted rows, even if it is empty, or its receiver would time out.
const OMITTED_BYTES_MAX: usize = 4 << 20;
/// A longer chunk or header is corrupt, because the largest proposal bounds the size of a row.
const CHUNK_BYTES_MAX: u32 = 64 << 20;

/// A row's space, key and value.
pub type SnapshotRow = (Space, Vec<u8>, Vec<u8>);

/// Writes to `out` and hashes all written bytes.
struct HashingWriter<'a> {
    out: &'a mut dyn Write,
    hasher: blake3::Hasher,
}

impl HashingWriter<'_> {
    fn put(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.hasher.update(bytes);
        self.out.write_all(bytes)
    }

    fn write_chunk(&mut self, rows: &mut Vec<u8>) -> io::Result<()> {
        self.put(&[CHUNK_TAG])?;
        self.put(&encode_length(rows.len())?)?;
        self.put(&crc32fast::hash(rows).to_be_bytes())?;
        self.put(rows)?;
        rows.clear();
        failpoint::point("snapshot.chunk_written");
        Ok(())
    }
}

fn encode_length(len: usize) -> io::Result<[u8; 4]> {
    match u32::try_from(len) {
        Ok(len) if len <= CHUNK_BYTES_MAX => Ok(len.to_be_bytes()),
        _ => Err(corrupt(format!("a snapshot record of {len} bytes exceeds the limit of {CHUNK_BYTES_MAX}"))),
    }
}

fn encode_row(chunk: &mut Vec<u8>, space: Space, key: &[u8], value: &[u8]) -> io::Result<()> {
    chunk.push(space.0);
    chunk.extend_from_slice(&encode_length(key.len())?);
    chunk.extend_from_slice(&encode_length(value.len())?);
    chunk.extend_from_slice(key);
    chunk.extend_from_slice(value);
    Ok(())
}

/// Streams the replicated rows of `view`. Returns their number.
pub fn write_snapshot(view: &dyn Read, header: &SnapshotHeader, out: &mut dyn Write) -> io::Result<u64> {
    write_kept_rows(view, header, |_, _, _| Ok(true), out)
}

/// Like [`write_snapshot`], but asks `keeps` for each row. It may omit only rows outside the state hash.
pub fn write_kept_rows(
    view: &dyn Read,
    header: &SnapshotHeader,
    mut keeps: impl FnMut(Space, &[u8], &[u8]) -> io::Result<bool>,
    out: &mut dyn Write,
) -> io::Result<u64> {
    let mut out = HashingWriter { out, hasher: blake3::Hasher::new() };
    let head = codec::encode(header)?;
    out.put(MAGIC)?;
    out.put(&encode_length(head.len())?)?;
    out.put(&head)?;
    out.put(&crc32fast::hash(&head).to_be_bytes())?;
    let mut rows = 0u64;
    let mut omitted_bytes = 0;
    let mut chunk = Vec::with_capacity(CHUNK_BYTES * 2);
    for space in SPACES {
        view.scan_uncached(space, KeyRange::ALL, &mut |key, value| {
            if keeps(space, key, value)? {
                encode_row(&mut chunk, space, key, value)?;
                rows += 1;
            } else {
                omitted_bytes += key.len() + value.len();
            }
            if chunk.len() >= CHUNK_BYTES {
                out.write_chunk(&mut chunk)?;
            } else if omitted_bytes >= OMITTED_BYTES_MAX {
                omitted_bytes = 0;
                out.write_chunk(&mut chunk)?;
                out.out.flush()?;
            }
            Ok(ControlFlow::Continue(()))
        })?;
    }
    if !chunk.is_empty() {
        out.write_chunk(&mut chunk)?;
    }
    let digest = *out.hasher.finalize().as_bytes();
    out.out.write_all(&[TRAILER_TAG])?;
    out.out.write_all(&rows.to_be_bytes())?;
    out.out.write_all(&digest)?;
    out.out.flush()?;
    Ok(rows)
}

/// Reads and verifies a snapshot chunk by chunk. The snapshot is complete only once [`SnapshotReader::next_chunk`] has
/// returned `None`.
pub struct SnapshotReader<R> {
    input: R,
    hasher: blake3::Hasher,
    header: SnapshotHeader,
    hash: StateHash,
    rows: u64,
    done: bool,
}

impl<R: io::Read> SnapshotReader<R> {
    /// Reads the header.
    pub fn open(mut input: R) -> io::Result<Self> {
        let mut magic = [0; MAGIC.len()];
        read_exact(&mut input, &mut magic)?;
        if magic != *MAGIC {
            return Err(corrupt("not a Roost snapshot, or one of another format"));
        }
        let mut hasher = blake3::Hasher::new();
        hasher.update(&magic);
        let mut len = [0; 4];
        read_exact(&mut input, &mut len)?;
        hasher.update(&len);
        let head = read_body(&mut input, u32::from_be_bytes(len))?;
        hasher.update(&head);
        let mut crc = [0; 4];
        read_exact(&mut input, &mut crc)?;
        hasher.update(&crc);
        if crc32fast::hash(&head).to_be_bytes() != crc {
            return Err(corrupt("the snapshot's header is damaged (checksum)"));
        }
        let header = codec::decode(&head)?;
        Ok(SnapshotReader { input, hasher, header, hash: StateHash::default(), rows: 0, done: false })
    }

    pub fn header(&self) -> &SnapshotHeader {
        &self.header
    }

    pub fn into_header(self) -> SnapshotHeader {
        self.header
    }

    /// Returns the number of rows read so far.
    pub fn rows(&self) -> u64 {
        self.rows
    }

    /// Returns the next rows, or `None` at the end, after the trailer has proved that the file is complete.
    pub fn next_chunk(&mut self) -> io::Result<Option<Vec<SnapshotRow>>> {
        if self.done {
            return Ok(None);
        }
        let mut tag = [0; 1];
        read_exact(&mut self.input, &mut tag)?;
        match tag[0] {
            CHUNK_TAG => self.read_chunk().map(Some),
            TRAILER_TAG => self.read_trailer().map(|()| None),
            other => Err(corrupt(format!("the snapshot contains an unknown record type {other}"))),
        }
    }

    fn read_chunk(&mut self) -> io::Result<Vec<SnapshotRow>> {
        let mut head = [0; 8];
        read_exact(&mut self.input, &mut head)?;
        let [a, b, c, d, crc @ ..] = head;
        let data = read_body(&mut self.input, u32::from_be_bytes([a, b, c, d]))?;
        if crc32fast::hash(&data).to_be_bytes() != crc {
            return Err(corrupt("the snapshot is damaged (chunk checksum)"));
        }
        self.hasher.update(&[CHUNK_TAG]);
        self.hasher.update(&head);
        self.hasher.update(&data);
        let mut rest = data.as_slice();
        let mut rows = Vec::new();
        while !rest.is_empty() {
            let row = parse_row(&mut rest).ok_or_else(|| corrupt("the snapshot is damaged (row)"))?;
            self.hash.add(row.0, &row.1, &row.2);
            rows.push(row);
        }
        self.rows += rows.len() as u64;
        Ok(rows)
    }

    fn read_trailer(&mut self) -> io::Result<()> {
        let mut trailer = [0; 40];
        read_exact(&mut self.input, &mut trailer)?;
        let (rows, digest) = trailer.split_at(8);
        if self.rows.to_be_bytes() != rows || self.hasher.finalize().as_bytes() != digest {
            return Err(corrupt("the snapshot is damaged (trailer)"));
        }
        if self.hash != self.header.hash {
            return Err(corrupt("the snapshot's rows do not match the state hash in its header"));
        }
        let mut padding = Vec::new();
        self.input.by_ref().take(BLOCK_BYTES as u64).read_to_end(&mut padding)?;
        if padding.len() >= BLOCK_BYTES || padding.iter().any(|byte| *byte != 0) {
            return Err(corrupt("unexpected bytes after the end of the snapshot"));
        }
        self.done = true;
        Ok(())
    }
}

fn read_exact(input: &mut impl io::Read, bytes: &mut [u8]) -> io::Result<()> {
    input.read_exact(bytes).map_err(|error| match error.kind() {
        io::ErrorKind::UnexpectedEof => corrupt("the snapshot is truncated"),
        _ => error,
    })
}

fn read_body(input: &mut impl io::Read, len: u32) -> io::Result<Vec<u8>> {
    if len > CHUNK_BYTES_MAX {
        return Err(corrupt(format!("the snapshot announces a record of {len} bytes; the limit is {CHUNK_BYTES_MAX}")));
    }
    // The buffer grows with the data that really arrives, so a forged length costs nothing.
    let mut data = Vec::new();
    input.by_ref().take(u64::from(len)).read_to_end(&mut data)?;
    if data.len() != len as usize {
        return Err(corrupt("the snapshot is truncated"));
    }
    Ok(data)
}

fn parse_row(rest: &mut &[u8]) -> Option<SnapshotRow> {
    let (space, tail) = rest.split_first()?;
    let (key_len, tail) = tail.split_first_chunk()?;
    let (value_len, tail) = tail.split_first_chunk()?;
    let (key, tail) = tail.split_at_checked(u32::from_be_bytes(*key_len) as usize)?;
    let (value, tail) = tail.split_at_checked(u32::from_be_bytes(*value_len) as usize)?;
    let space = SPACES.into_iter().find(|candidate| candidate.0 == *space)?;
    *rest = tail;
    Some((space, key.to_vec(), value.to_vec()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::{MemTables, Txn};

    /// Records its length at each flush.
    #[derive(Default)]
    struct Receiver {
        bytes: Vec<u8>,
        flushed: Vec<usize>,
    }

    impl Write for Receiver {
        fn write(&mut self, data: &[u8]) -> io::Result<usize> {
            self.bytes.write(data)
        }

        fn flush(&mut self) -> io::Result<()> {
            self.flushed.push(self.bytes.len());
            Ok(())
        }
    }

    #[test]
    fn bytes_keep_arriving_while_rows_are_omitted() {
        let tables = MemTables::default();
        let mut txn = Txn::new(&tables);
        for key in 0..4 {
            txn.put(Space::REVISIONS, [key], vec![0; OMITTED_BYTES_MAX]);
        }
        let membership = Default::default();
        let hash = StateHash::default();
        let header = SnapshotHeader { cluster_id: None, node_id: 1, last_log_id: None, membership, hash };
        let mut out = Receiver::default();
        write_kept_rows(&txn, &header, |_, key, _| Ok(key == [3]), &mut out).unwrap();
        out.flushed.dedup();
        assert_eq!(out.flushed.len(), 4, "for each omitted row, and at the end");
        let mut reader = SnapshotReader::open(out.bytes.as_slice()).unwrap();
        while reader.next_chunk().unwrap().is_some() {}
        assert_eq!(reader.rows(), 1);
    }
}
