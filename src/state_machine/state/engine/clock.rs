//! The replicated clock: the latest time that any leader has stamped on an entry. Only an explicit command (rewind.rs)
//! moves it back. The very first apply also writes the cluster's initial rows, so that all nodes get the same bytes.

use std::io;

use roost_machine::kv::{Read, Txn};

use super::tables::{CLOCK, DATABASE_NAMES, DATABASES};
use crate::pb::store;
use crate::state::upgrade::Rules;
use crate::state::{DEFAULT_DATABASE, DEFAULT_DATABASE_ID};

/// The number of low bits that hold the logical counter of a hybrid timestamp.
pub const LOGICAL_BITS: u32 = 18;

/// A leader writes an entry every few seconds, so a longer gap means a wrong clock or an outage.
const LEAP_MS_MIN: u64 = 60_000;
const LEAP_RETENTION_MS: u64 = 30 * 86_400_000;

/// Advances the clock to `at_ms` and returns its row, which the caller writes at the end of the apply.
pub(crate) fn advance(txn: &mut Txn<'_>, at_ms: u64, rules: Rules) -> io::Result<store::Clock> {
    let Some(clock) = CLOCK.get(txn, &())? else {
        write_initial_rows(txn, at_ms);
        return Ok(store::Clock { now_ms: at_ms, ..store::Clock::default() });
    };
    let advanced = store::Clock { now_ms: clock.now_ms.max(at_ms), ..clock };
    let leap_ms = if has_recent_leap(&clock) { clock.leap_to_ms.saturating_sub(clock.leap_from_ms) } else { 0 };
    if rules.records_clock_leaps() && at_ms.saturating_sub(clock.now_ms) > leap_ms.max(LEAP_MS_MIN) {
        return Ok(store::Clock { leap_from_ms: clock.now_ms, leap_to_ms: at_ms, ..advanced });
    }
    Ok(advanced)
}

fn has_recent_leap(clock: &store::Clock) -> bool {
    clock.leap_to_ms != 0 && clock.now_ms.saturating_sub(clock.leap_to_ms) < LEAP_RETENTION_MS
}

/// Whether rewinding to `to_ms` only undoes a recorded leap. If not, the voters' wall clocks are behind instead.
pub(crate) fn can_rewind(read: &dyn Read, to_ms: u64) -> io::Result<bool> {
    let clock = CLOCK.get_or_default(read, &())?;
    Ok(has_recent_leap(&clock) && to_ms >= clock.leap_from_ms)
}

/// Writes the default database, which cannot be created or dropped.
pub(crate) fn write_initial_rows(txn: &mut Txn<'_>, at_ms: u64) {
    let database = store::Database {
        id: DEFAULT_DATABASE_ID,
        name: DEFAULT_DATABASE.to_owned(),
        properties: Vec::new(),
        created_ts: at_ms << LOGICAL_BITS,
        ceilings: None,
    };
    DATABASES.put(txn, &database.id, &database);
    DATABASE_NAMES.put(txn, &database.name, &store::Reference { id: database.id });
}

pub(crate) fn now_ms(read: &dyn Read) -> io::Result<u64> {
    Ok(CLOCK.get_or_default(read, &())?.now_ms)
}

/// Returns the physical part of a hybrid timestamp.
pub const fn physical_ms(ts: u64) -> u64 {
    ts >> LOGICAL_BITS
}
