//! Fuzzes the snapshot file reader. Random bytes never pass a checksum, so the input is also tried as the header and as
//! a chunk of a file with valid checksums.

use std::io;

use roost_raft::apply::StateHash;
use roost_raft::codec;
use roost_raft::kv::{MemTables, Space, Txn};
use roost_raft::snapshot::{SnapshotHeader, SnapshotReader, write_snapshot};

const MAGIC: &[u8] = b"ROOSTSN1";
const CHUNK_TAG: &[u8] = &[1];
/// The space byte and two lengths.
const ROW_HEADER_BYTES: usize = 9;

/// Decoded rows must never be larger than the file, and a file with one flipped bit must be rejected.
pub fn check(input: &[u8]) -> bool {
    let is_file = is_valid_file(input);
    if is_file {
        let mut damaged = input.to_vec();
        damaged[crc32fast::hash(input) as usize % input.len()] ^= 1;
        assert!(!is_valid_file(&damaged));
    }
    let is_header = SnapshotReader::open(with_header(input).as_slice()).is_ok();
    let file =
        [&with_header(&codec::encode(&header(StateHash::default())).unwrap()), CHUNK_TAG, &length(input)].concat();
    let file = [&file, &checksum(input)[..], input].concat();
    let rows = SnapshotReader::open(file.as_slice()).unwrap().next_chunk();
    let bytes = rows.iter().flatten().flatten().map(|(_, key, value)| ROW_HEADER_BYTES + key.len() + value.len());
    assert!(rows.is_err() || bytes.sum::<usize>() == input.len());
    is_file || is_header || rows.is_ok()
}

fn is_valid_file(file: &[u8]) -> bool {
    let read = || -> io::Result<()> {
        let mut reader = SnapshotReader::open(file)?;
        while reader.next_chunk()?.is_some() {}
        Ok(())
    };
    read().is_ok()
}

fn length(bytes: &[u8]) -> [u8; 4] {
    u32::try_from(bytes.len()).unwrap().to_be_bytes()
}

fn checksum(bytes: &[u8]) -> [u8; 4] {
    crc32fast::hash(bytes).to_be_bytes()
}

fn with_header(header: &[u8]) -> Vec<u8> {
    [MAGIC, &length(header), header, &checksum(header)].concat()
}

fn header(hash: StateHash) -> SnapshotHeader {
    SnapshotHeader { cluster_id: None, node_id: 1, last_log_id: None, membership: Default::default(), hash }
}

pub fn seeds() -> Vec<Vec<u8>> {
    let tables = MemTables::default();
    let mut txn = Txn::new(&tables);
    txn.put(Space::STATE, *b"key", *b"value");
    let mut hash = StateHash::default();
    hash.add(Space::STATE, b"key", b"value");
    let mut file = Vec::new();
    write_snapshot(&txn, &header(hash), &mut file).unwrap();
    let released = include_bytes!("../../released/502b575/backup.roost");
    let header_bytes = u32::from_be_bytes(released[8..12].try_into().unwrap()) as usize;
    let row = [&[Space::STATE.0], &length(b"key")[..], &length(b"value"), b"keyvalue"].concat();
    vec![file, released[12..12 + header_bytes].to_vec(), row]
}
