//! Reads of the etcd key space. Each read sees one consistent view.

use std::io;
use std::ops::{Bound, ControlFlow};

use roost_machine::kv::{KeyRange, Read, Space, prefix_end};

use super::budget::Budget;
use super::error::MvccError;
use super::rows::{self, KeySpan, Revisions, key_space};
use super::{history, txn};
use crate::pb::etcd::{api, kv};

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

/// Like [`range()`], but fails with [`super::KeyspaceError::TooManyKeys`] if the response would exceed `max_bytes`.
pub fn range_bounded(
    read: &dyn Read,
    request: &api::RangeRequest,
    max_bytes: usize,
) -> Result<api::RangeResponse, MvccError> {
    super::range::execute(read, revisions(read)?, request, &mut Budget::for_read(max_bytes))
}

/// Evaluates a transaction for which [`txn::is_read_only`] holds. All its ranges together are limited to `max_bytes`.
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
