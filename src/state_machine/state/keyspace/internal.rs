//! Writes to the etcd key space by Roost's own commands. Watchers, leases and workers treat them like client writes.

use std::io;

use roost_machine::kv::{Read, Txn};

use super::budget::Budget;
use super::error::{KeyspaceError, MvccError};
use super::lease;
use super::rows::{self, key_space};
use super::write::Writer;
use crate::pb::etcd::api::{DeleteRangeRequest, PutRequest};
use crate::pb::store;
use crate::state::Event;
use crate::state::engine::tables::LEASES;

/// The base of the lease ids that Roost chooses itself. Clients choose random 63-bit ids.
const FIRST_LEASE_ID: i64 = 0x5e55 << 48;
/// How many consecutive ids to try, in case clients' leases already use some.
const LEASE_ATTEMPTS: i64 = 64;

pub fn current_row(read: &dyn Read, key: &[u8]) -> io::Result<Option<store::KeyRow>> {
    rows::current(read, key)
}

/// Grants a lease with an unused id and returns the id.
pub fn grant_lease(txn: &mut Txn<'_>, events: &mut Vec<Event>, ttl_s: i64) -> Result<i64, MvccError> {
    // The generation increases with every grant, so this id can only collide with an id that a client chose.
    let generation = i64::try_from(key_space(txn)?.lease_generation).unwrap_or(i64::MAX);
    for attempt in 1..=LEASE_ATTEMPTS {
        let id = FIRST_LEASE_ID.saturating_add(generation).saturating_add(attempt);
        if LEASES.get(txn, &id)?.is_none() {
            lease::grant(txn, events, id, ttl_s)?;
            return Ok(id);
        }
    }
    Err(KeyspaceError::LeaseExists.into())
}

/// Puts several keys in one revision.
pub fn put_all(
    txn: &mut Txn<'_>,
    events: &mut Vec<Event>,
    now_ms: u64,
    puts: Vec<PutRequest>,
) -> Result<(), MvccError> {
    let mut writer = Writer::new(txn)?;
    let mut budget = Budget::for_command();
    for put in puts {
        writer.put(put, &mut budget)?;
    }
    writer.finish(events, now_ms)?;
    Ok(())
}

/// Puts the keys that have a value and deletes the others, in one revision.
pub fn write_all(
    txn: &mut Txn<'_>,
    events: &mut Vec<Event>,
    now_ms: u64,
    changes: Vec<(Vec<u8>, Option<Vec<u8>>)>,
) -> Result<(), MvccError> {
    let mut writer = Writer::new(txn)?;
    let mut budget = Budget::for_command();
    for (key, value) in changes {
        match value {
            Some(value) => _ = writer.put(PutRequest { key, value, ..Default::default() }, &mut budget)?,
            None => _ = writer.delete_range(&DeleteRangeRequest { key, ..Default::default() }, &mut budget)?,
        }
    }
    writer.finish(events, now_ms)?;
    Ok(())
}

/// Revokes a lease and deletes its keys.
pub fn revoke(txn: &mut Txn<'_>, events: &mut Vec<Event>, now_ms: u64, id: i64) -> Result<(), MvccError> {
    lease::revoke(txn, events, now_ms, id)?;
    Ok(())
}
