//! Keeps rejection messages out of the state hash that members compare. Binaries may word a rejection differently: a
//! typo is fixed, a library's error changes, or Unicode tables differ. Their states must not diverge, so a row holds
//! only the error code and the message is stored separately. No command may depend on a message.
//!
//! A message's key is [`PREFIX`] followed by its row's key. It lives in the `VERSIONS` space, because older releases
//! can neither open a store nor verify a backup that has an extra space or a different hashing rule.

use std::io;

use roost_machine::kv::{Read, Space, Txn};

/// What each rejection counts toward a batched Raft entry's size limit, whatever its length. Few messages are longer.
pub(crate) const COUNTED_BYTES: usize = 128 << 10;

/// Sorts before the key space history, whose keys never contain two consecutive zero bytes.
const PREFIX: [u8; 2] = [0, 0];

fn key(row_key: &[u8]) -> Vec<u8> {
    [&PREFIX, row_key].concat()
}

/// Returns the row's key if `key` is the key of a message.
pub(crate) fn to_row_key(space: Space, key: &[u8]) -> Option<&[u8]> {
    key.strip_prefix(&PREFIX).filter(|_| space == Space::VERSIONS)
}

pub(crate) fn put(txn: &mut Txn<'_>, row_key: &[u8], message: impl Into<Vec<u8>>) {
    txn.put_uncounted(Space::VERSIONS, key(row_key), message.into());
}

pub(crate) fn get(read: &dyn Read, row_key: &[u8]) -> io::Result<Option<Vec<u8>>> {
    read.get(Space::VERSIONS, &key(row_key))
}

/// Replaces `text` with the row's stored message, if it has one.
pub(crate) fn fill_in(read: &dyn Read, row_key: &[u8], text: &mut String) -> io::Result<()> {
    if let Some(message) = get(read, row_key)? {
        *text = String::from_utf8_lossy(&message).into_owned();
    }
    Ok(())
}

/// Writes nothing if the row has no message, so that entries of older apply versions keep their size.
pub(crate) fn delete(txn: &mut Txn<'_>, row_key: &[u8]) -> io::Result<()> {
    if get(txn, row_key)?.is_some() {
        txn.delete(Space::VERSIONS, key(row_key));
    }
    Ok(())
}
