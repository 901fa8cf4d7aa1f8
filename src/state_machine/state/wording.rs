//! The wordings of rejections, outside the state hash. Binaries may word a rejection differently: a text is corrected,
//! a library's error changes, or the compiler quotes by newer tables of Unicode. That must not make their states
//! differ. So a row holds only the code, and its wording lies beside it. No command may decide anything by a wording.
//!
//! A wording's key is [`PREFIX`] and the key of its row. It is in the space `VERSIONS`, because older releases neither
//! open a disk nor check a backup that has another space or another rule of hashing.

use std::io;

use roost_raft::kv::{Read, Space, Txn};

/// The first apply version that keeps wordings out of the rows.
pub(super) const SINCE: u32 = 11;
/// What a rejection counts in the size of a shared log entry, whatever its length is. Few rejections are longer.
pub(super) const COUNTED_BYTES: usize = 128 << 10;

/// Sorts before the history of the key space, where a zero is never followed by another.
const PREFIX: [u8; 2] = [0, 0];

fn key(row: &[u8]) -> Vec<u8> {
    [&PREFIX, row].concat()
}

/// Returns the key of the row, if `key` is that of a wording.
pub(super) fn row_of(space: Space, key: &[u8]) -> Option<&[u8]> {
    key.strip_prefix(&PREFIX).filter(|_| space == Space::VERSIONS)
}

pub(super) fn put(txn: &mut Txn<'_>, row: &[u8], wording: impl Into<Vec<u8>>) {
    txn.put_uncounted(Space::VERSIONS, key(row), wording.into());
}

pub(super) fn get(read: &dyn Read, row: &[u8]) -> io::Result<Option<Vec<u8>>> {
    read.get(Space::VERSIONS, &key(row))
}

/// Replaces a text of the row with the row's wording, if it has one.
pub(super) fn fill_in(read: &dyn Read, row: &[u8], text: &mut String) -> io::Result<()> {
    if let Some(wording) = get(read, row)? {
        *text = String::from_utf8_lossy(&wording).into_owned();
    }
    Ok(())
}

/// Writes nothing if the row has no wording, so that entries of older versions keep their size.
pub(super) fn delete(txn: &mut Txn<'_>, row: &[u8]) -> io::Result<()> {
    if get(txn, row)?.is_some() {
        txn.delete(Space::VERSIONS, key(row));
    }
    Ok(())
}
