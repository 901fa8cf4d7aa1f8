//! The first entry of a restored cluster. All restores of a backup begin with the same state, so only the time of this
//! entry keeps them from using the same revisions, event ids and server ids.

use std::io;
use std::sync::Arc;

use roost_machine::kv::Txn;

use super::{journal, worker};
use crate::pb::etcd::api::PutRequest;
use crate::state::engine::event::KeysChanged;
use crate::state::engine::tables::{CLOCK, JOURNAL_HEAD, WORKER_META};
use crate::state::{Event, Rules, keyspace};

/// More than any cluster uses, so a later restore begins above all that an earlier one has reached.
const REVISIONS_PER_MS: u64 = 1000;
/// The year 2109. Whatever the clock says, revisions stay below 2^53, where JSON's numbers are exact.
const TIME_MS_MAX: u64 = 1 << 42;
/// More than the old cluster has used since the backup, if the time between them is unknown.
pub const REVISION_MARGIN: u64 = 1_000_000_000;

/// Returns how many revisions a restore skips before its first entry. A large number would add up over restores, and
/// take a cluster above the floor of a later one.
pub fn offline_margin(rules: Rules) -> u64 {
    if rules.revisions_skip_time_since_backup() { 1 } else { REVISION_MARGIN }
}

/// Skips to a floor that follows from the time, whichever backup was restored. A backup may be above that floor if a
/// clock was wrong, so the time since the backup is skipped at least. Must run before the entry advances the clock.
pub(crate) fn skip_time_since_backup(txn: &mut Txn<'_>, events: &mut Vec<Event>, at_ms: u64) -> io::Result<()> {
    // Every entry leaves a time for the next sweep, and only a restore resets it.
    let Some(clock) = CLOCK.get(txn, &())?.filter(|clock| clock.next_sweep_ms == 0) else { return Ok(()) };
    let at_ms = at_ms.min(TIME_MS_MAX);
    let floor = at_ms * REVISIONS_PER_MS;
    let since_backup = at_ms.checked_sub(clock.now_ms).map_or(REVISION_MARGIN, |ms| ms * REVISIONS_PER_MS);
    let margin = |current: u64| floor.saturating_sub(current).max(since_backup);
    if let Some(meta) = WORKER_META.get(txn, &())? {
        worker::skip_revisions(txn, margin(meta.revision))?;
        raise_server_ids(txn, worker::counter_key(&meta.session_prefix), floor.cast_signed())?;
    }
    let last_event = JOURNAL_HEAD.get(txn, &())?.map_or(0, |head| head.last);
    journal::skip_ids(txn, margin(last_event))?;
    let current = keyspace::revisions(txn)?.current;
    keyspace::skip_revisions(txn, margin(current.unsigned_abs()).cast_signed())?;
    // Watchers that are already connected must find out that their history is compacted.
    let revision = keyspace::revisions(txn)?.current;
    events.push(Event::KeysChanged(Arc::new(KeysChanged { revision, events: None })));
    Ok(())
}

/// The counter is missing if the backup is older than the first node.
fn raise_server_ids(txn: &mut Txn<'_>, counter: Vec<u8>, floor: i64) -> io::Result<()> {
    let stored = keyspace::current_row(txn, &counter)?.and_then(|row| worker::parse_counter(&row.value));
    let next = stored.unwrap_or(0).max(floor);
    let put = PutRequest { key: counter, value: next.to_string().into_bytes(), ..PutRequest::default() };
    keyspace::put_all(txn, &mut Vec::new(), 0, vec![put]).map_err(io::Error::other)
}
