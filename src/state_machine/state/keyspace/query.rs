//! Reads of the etcd key space. Each read sees one consistent view.

use std::io;
use std::ops::{Bound, ControlFlow};

use roost_machine::kv::{KeyRange, Read, Space, prefix_end};

use super::budget::Budget;
use super::error::KeyspaceError;
use super::rows::{self, KeySpan, key_space};
use super::{history, txn};
use crate::pb::etcd::{api, kv};

/// The error of a key space read or write.
#[derive(Debug, thiserror::Error)]
pub enum MvccError {
    #[error(transparent)]
    Rejected(#[from] KeyspaceError),
    #[error(transparent)]
    Storage(#[from] io::Error),
}

/// The current and compacted revisions. An empty key space is at revision 1, compacted at 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Revisions {
    pub current: i64,
    /// Reads below this revision are rejected.
    pub compacted: i64,
}

/// A lease as stored in the replicated state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lease {
    pub id: i64,
    /// Distinguishes successive leases with the same id.
    pub generation: u64,
    pub granted_ttl_s: i64,
    /// The remaining time at the last checkpoint, or 0 for the whole TTL.
    pub remaining_ttl_s: i64,
    /// The lease has expired and some of its keys are deleted, so it cannot be renewed.
    pub ending: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyspaceHash {
    pub hash: u32,
    pub current_revision: i64,
    /// -1 before the first compaction, as in etcd.
    pub compact_revision: i64,
}

pub fn revisions(read: &dyn Read) -> io::Result<Revisions> {
    Ok(Revisions::from_row(&key_space(read)?))
}

/// Returns the current value of one key.
pub fn get(read: &dyn Read, key: &[u8]) -> io::Result<Option<kv::KeyValue>> {
    Ok(rows::current(read, key)?.map(|row| rows::key_value(key.to_vec(), row)))
}

/// Whether any key starts with `prefix`.
pub fn has_prefix(read: &dyn Read, prefix: &[u8]) -> io::Result<bool> {
    let mut found = false;
    let end = prefix_end(prefix);
    let to = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
    let range = KeyRange { from: Bound::Included(prefix), to };
    read.scan(Space::KEYS, range, false, &mut |_, _| {
        found = true;
        Ok(ControlFlow::Break(()))
    })?;
    Ok(found)
}

/// Executes a range request. The response's header contains only the revision.
pub fn range(read: &dyn Read, request: &api::RangeRequest) -> Result<api::RangeResponse, MvccError> {
    range_bounded(read, request, usize::MAX)
}

/// Like [`range()`], but fails with [`KeyspaceError::TooManyKeys`] if the response would exceed `max_bytes`.
pub fn range_bounded(
    read: &dyn Read,
    request: &api::RangeRequest,
    max_bytes: usize,
) -> Result<api::RangeResponse, MvccError> {
    super::range::execute(read, revisions(read)?, request, &mut Budget::for_read(max_bytes))
}

/// Whether no branch of the transaction writes, so that it needs no Raft log entry.
pub fn is_read_only(request: &api::TxnRequest) -> bool {
    txn::is_read_only(request)
}

/// Evaluates a transaction for which [`is_read_only`] holds.
pub fn read_txn(read: &dyn Read, request: &api::TxnRequest) -> Result<api::TxnResponse, MvccError> {
    read_txn_bounded(read, request, usize::MAX)
}

/// Like [`read_txn`], but limits the total size of all its ranges to `max_bytes`.
pub fn read_txn_bounded(
    read: &dyn Read,
    request: &api::TxnRequest,
    max_bytes: usize,
) -> Result<api::TxnResponse, MvccError> {
    txn::read(read, revisions(read)?, request, &mut Budget::for_read(max_bytes))
}

/// Visits changes from revision `from` on, in order, to the keys in `key..range_end`. As in etcd, an empty `range_end`
/// means a single key and `\0` means no end.
///
/// Visits only whole revisions, and stops after the revision at which `max_bytes` is reached. Returns the revision to
/// continue from, which is past the current revision at the end. `with_prev` adds `prev_kv`, except at the compaction
/// revision, whose previous values are deleted.
pub fn changes(
    read: &dyn Read,
    key: &[u8],
    range_end: &[u8],
    from: i64,
    with_prev: bool,
    max_bytes: usize,
    visit: &mut dyn FnMut(i64, Vec<kv::Event>),
) -> Result<i64, MvccError> {
    let query = history::ChangeQuery { span: KeySpan::new(key, range_end), from, with_prev, max_bytes };
    history::changes(read, &query, visit)
}

pub fn lease(read: &dyn Read, id: i64) -> io::Result<Option<Lease>> {
    super::lease::find(read, id)
}

/// Returns up to `limit` leases in the order of their ids, after the id `after`.
pub fn leases(read: &dyn Read, after: Option<i64>, limit: usize) -> io::Result<Vec<Lease>> {
    super::lease::list(read, after, limit)
}

/// Returns up to `limit` keys that are attached to a lease, in order, after the key `after`.
pub fn lease_keys(read: &dyn Read, id: i64, after: Option<&[u8]>, limit: usize) -> io::Result<Vec<Vec<u8>>> {
    super::lease::keys(read, id, after, limit)
}

/// Returns etcd's HashKV at `revision` (0 means the current one): CRC-32C over the history's rows in etcd's layout.
pub fn hash(read: &dyn Read, revision: i64) -> Result<KeyspaceHash, MvccError> {
    super::hash::hash_kv(read, revision)
}
