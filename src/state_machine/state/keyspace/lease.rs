//! etcd leases and their keys. The leader decides when a lease expires. A generation number tells reused ids apart.

use std::io;

use roost_machine::kv::{Read, Txn};

use super::error::{KeyspaceError, MvccError};
use super::rows::key_space;
use super::write::Writer;
use crate::pb::store;
use crate::state::Event;
use crate::state::engine::limits::{MAX_CHANGED_KEYS, MAX_DELETED_KEY_BYTES, MAX_LEASE_BATCH, MAX_LEASE_TTL_S};
use crate::state::engine::tables::{KEY_SPACE, LEASE_KEYS, LEASES};

/// Number of a lease's keys that are read at once: 96 MiB if all have the maximum length.
const KEYS_PAGE: usize = 64;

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

/// Returns the current revision.
pub(super) fn grant(txn: &mut Txn<'_>, events: &mut Vec<Event>, id: i64, ttl_s: i64) -> Result<i64, MvccError> {
    if id == 0 || !(1..=MAX_LEASE_TTL_S).contains(&ttl_s) {
        return Err(KeyspaceError::Malformed.into());
    }
    if LEASES.get(txn, &id)?.is_some() {
        return Err(KeyspaceError::LeaseExists.into());
    }
    let mut space = key_space(txn)?;
    space.lease_generation += 1;
    let generation = space.lease_generation;
    KEY_SPACE.put(txn, &(), &space);
    let lease = store::Lease { generation, granted_ttl_s: ttl_s, remaining_ttl_s: 0, ending: false };
    LEASES.put(txn, &id, &lease);
    events.push(Event::LeaseGranted { id, generation, ttl_s });
    Ok(space.revision)
}

/// Returns the current revision.
pub(super) fn revoke(txn: &mut Txn<'_>, events: &mut Vec<Event>, now_ms: u64, id: i64) -> Result<i64, MvccError> {
    LEASES.get(txn, &id)?.ok_or(KeyspaceError::LeaseNotFound)?;
    let batch = next_key_batch(txn, id, MAX_CHANGED_KEYS)?;
    if !batch.is_last {
        return Err(KeyspaceError::TooManyKeys.into());
    }
    let revision = delete_keys(txn, events, now_ms, batch.keys)?;
    remove(txn, events, id);
    Ok(revision)
}

pub(super) fn check_batch_size<T>(leases: &[T]) -> Result<(), MvccError> {
    if leases.len() > MAX_LEASE_BATCH { Err(KeyspaceError::Malformed.into()) } else { Ok(()) }
}

/// The keys of a lease that are deleted at once.
pub(super) struct KeyBatch {
    pub keys: Vec<Vec<u8>>,
    /// Whether the lease has no other keys.
    pub is_last: bool,
}

/// Returns up to `limit` keys of a lease, or fewer if their total size would exceed `MAX_DELETED_KEY_BYTES`.
pub(super) fn next_key_batch(read: &dyn Read, id: i64, limit: usize) -> io::Result<KeyBatch> {
    let mut batch = KeyBatch { keys: Vec::new(), is_last: false };
    let mut bytes = 0;
    loop {
        let page = keys(read, id, batch.keys.last().map(Vec::as_slice), KEYS_PAGE)?;
        let is_last_page = page.len() < KEYS_PAGE;
        for key in page {
            bytes += key.len();
            if batch.keys.len() == limit || bytes > MAX_DELETED_KEY_BYTES {
                return Ok(batch);
            }
            batch.keys.push(key);
        }
        if is_last_page {
            return Ok(KeyBatch { is_last: true, ..batch });
        }
    }
}

/// Deletes keys in one revision, in their order. Returns the current revision.
pub(super) fn delete_keys(
    txn: &mut Txn<'_>,
    events: &mut Vec<Event>,
    now_ms: u64,
    keys: Vec<Vec<u8>>,
) -> Result<i64, MvccError> {
    let mut writer = Writer::new(txn)?;
    for key in keys {
        writer.delete_key(key)?;
    }
    Ok(writer.finish(events, now_ms)?)
}

pub(super) fn remove(txn: &mut Txn<'_>, events: &mut Vec<Event>, id: i64) {
    LEASES.delete(txn, &id);
    events.push(Event::LeaseEnded { id });
}

/// Whether keys may be attached to the lease: it exists and has not expired.
pub(super) fn is_active(read: &dyn Read, id: i64) -> io::Result<bool> {
    Ok(LEASES.get(read, &id)?.is_some_and(|lease| !lease.ending))
}

/// Moves a key from one lease to another. Id 0 means no lease.
pub(super) fn attach(txn: &mut Txn<'_>, key: &[u8], from: i64, to: i64) {
    if from == to {
        return;
    }
    if from != 0 {
        LEASE_KEYS.delete(txn, &(from, key.to_vec()));
    }
    if to != 0 {
        LEASE_KEYS.put(txn, &(to, key.to_vec()), &store::Present {});
    }
}

pub fn find(read: &dyn Read, id: i64) -> io::Result<Option<Lease>> {
    Ok(LEASES.get(read, &id)?.map(|row| to_lease(id, row)))
}

/// Returns up to `limit` leases in the order of their ids, after the id `after`.
pub fn list(read: &dyn Read, after: Option<i64>, limit: usize) -> io::Result<Vec<Lease>> {
    let page = LEASES.page(read, &(), after.as_ref(), limit)?;
    Ok(page.into_iter().map(|(id, row)| to_lease(id, row)).collect())
}

/// Returns up to `limit` keys that are attached to a lease, in order, after the key `after`.
pub fn keys(read: &dyn Read, id: i64, after: Option<&[u8]>, limit: usize) -> io::Result<Vec<Vec<u8>>> {
    let after = after.map(|after| (id, after.to_vec()));
    let page = LEASE_KEYS.page(read, &id, after.as_ref(), limit)?;
    Ok(page.into_iter().map(|((_, key), _)| key).collect())
}

fn to_lease(id: i64, row: store::Lease) -> Lease {
    let store::Lease { generation, granted_ttl_s, remaining_ttl_s, ending } = row;
    Lease { id, generation, granted_ttl_s, remaining_ttl_s, ending }
}
