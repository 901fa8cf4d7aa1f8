//! The replicated clock: the greatest time that any leader has stamped. No wall clock takes it back, only a
//! command (rewind.rs). The very first apply also writes the initial rows of every cluster, so that all nodes get the
//! same bytes.

use std::io;

use roost_raft::kv::{Read, Txn};

use super::tables::{CLOCK, DATABASE_NAMES, DATABASES};
use super::{DEFAULT_DATABASE, DEFAULT_DATABASE_ID};
use crate::pb::store;

/// The number of low bits that hold the logical counter of a hybrid timestamp.
pub const LOGICAL_BITS: u32 = 18;

/// Advances the clock to `at_ms` and returns its row, which the caller writes at the end of the apply.
pub(super) fn advance(txn: &mut Txn<'_>, at_ms: u64) -> io::Result<store::Clock> {
    let Some(clock) = CLOCK.get(txn, &())? else {
        genesis(txn, at_ms);
        return Ok(store::Clock { now_ms: at_ms, ..store::Clock::default() });
    };
    Ok(store::Clock { now_ms: clock.now_ms.max(at_ms), ..clock })
}

/// Writes the default database, which cannot be created or dropped.
pub(super) fn genesis(txn: &mut Txn<'_>, at_ms: u64) {
    let database = store::Database {
        id: DEFAULT_DATABASE_ID,
        name: DEFAULT_DATABASE.to_owned(),
        properties: Vec::new(),
        created_ts: at_ms << LOGICAL_BITS,
    };
    DATABASES.put(txn, &database.id, &database);
    DATABASE_NAMES.put(txn, &database.name, &store::Reference { id: database.id });
}

pub(super) fn now_ms(read: &dyn Read) -> io::Result<u64> {
    Ok(CLOCK.get_or_default(read, &())?.now_ms)
}

/// Returns the milliseconds of a hybrid timestamp.
pub const fn physical_ms(ts: u64) -> u64 {
    ts >> LOGICAL_BITS
}
