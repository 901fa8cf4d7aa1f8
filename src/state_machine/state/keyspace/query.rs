//! Reads of the key space on one consistent view.

use std::io;
use std::ops::{Bound, ControlFlow};

use roost_raft::kv::{KeyRange, Read, Space, prefix_end};

use super::budget::Budget;
use super::error::KeyspaceError;
use super::rows::{self, Span, key_space};
use super::{history, txn};
use crate::pb::etcd::{api, kv};

/// The reason why a read fails.
#[derive(Debug, thiserror::Error)]
pub enum QueryError {
    #[error(transparent)]
    Refused(#[from] KeyspaceError),
    #[error(transparent)]
    Storage(#[from] io::Error),
}

/// The revisions of the key space. An empty one is at revision 1, compacted at 0.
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

/// The result of [`hash`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashedKeys {
    pub hash: u32,
    pub current_revision: i64,
    /// -1 before the first compaction, as in etcd.
    pub compact_revision: i64,
}

pub fn revisions(read: &dyn Read) -> io::Result<Revisions> {
    Ok(Revisions::of(&key_space(read)?))
}

/// Returns the current value of one key.
pub fn get(read: &dyn Read, key: &[u8]) -> io::Result<Option<kv::KeyValue>> {
    Ok(rows::current(read, key)?.map(|row| rows::key_value(key.to_vec(), row)))
}

/// Whether any key starts with `prefix`.
pub fn has_below(read: &dyn Read, prefix: &[u8]) -> io::Result<bool> {
    let (mut found, end) = (false, prefix_end(prefix));
    let to = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
    let range = KeyRange { from: Bound::Included(prefix), to };
    read.scan(Space::KEYS, range, false, &mut |_, _| {
        found = true;
        Ok(ControlFlow::Break(()))
    })?;
    Ok(found)
}

/// Executes a range request. The response's header contains only the revision.
pub fn range(read: &dyn Read, request: &api::RangeRequest) -> Result<api::RangeResponse, QueryError> {
    range_up_to(read, request, usize::MAX)
}

/// Fails with [`KeyspaceError::TooManyKeys`] if the reply would have more than `bytes`.
pub fn range_up_to(
    read: &dyn Read,
    request: &api::RangeRequest,
    bytes: usize,
) -> Result<api::RangeResponse, QueryError> {
    super::range::answer(read, revisions(read)?, request, &mut Budget::of_read(bytes))
}

/// Whether no branch of the transaction can change anything, so that it needs no log entry.
pub fn reads_only(request: &api::TxnRequest) -> bool {
    txn::reads_only(request)
}

/// Evaluates a transaction for which [`reads_only`] holds.
pub fn read_txn(read: &dyn Read, request: &api::TxnRequest) -> Result<api::TxnResponse, QueryError> {
    read_txn_up_to(read, request, usize::MAX)
}

/// Has the limit of [`range_up_to`] for all of its ranges together.
pub fn read_txn_up_to(
    read: &dyn Read,
    request: &api::TxnRequest,
    bytes: usize,
) -> Result<api::TxnResponse, QueryError> {
    txn::read(read, revisions(read)?, request, &mut Budget::of_read(bytes))
}

/// Visits changes from revision `from` on, in order, to the keys in `key..range_end`. As in etcd, an empty `range_end`
/// means a single key and `\0` means no end.
///
/// Visits only whole revisions, and stops after the one that reaches `max_bytes` of history. Returns the revision from
/// which to continue; at the end it is beyond the current one. `with_prev` adds `prev_kv`, except at the compaction's
/// revision, whose past is deleted.
pub fn changes(
    read: &dyn Read,
    key: &[u8],
    range_end: &[u8],
    from: i64,
    with_prev: bool,
    max_bytes: usize,
    visit: &mut dyn FnMut(i64, Vec<kv::Event>),
) -> Result<i64, QueryError> {
    let wanted = history::ChangeQuery { span: Span::new(key, range_end), from, with_prev, max_bytes };
    history::changes(read, &wanted, visit)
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
pub fn hash(read: &dyn Read, revision: i64) -> Result<HashedKeys, QueryError> {
    super::hash::history(read, revision)
}
