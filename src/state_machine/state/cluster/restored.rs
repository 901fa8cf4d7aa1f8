//! The first entry of a restored cluster. All restores of a backup begin with the same state, so only the time of this
//! entry keeps them from using the same revisions, event ids and server ids.

use std::io;
use std::sync::Arc;

use roost_machine::kv::Txn;

use super::{journal, worker};
use crate::state::engine::event::KeysChanged;
use crate::state::engine::tables::CLOCK;
use crate::state::{Event, keyspace};

/// More than any cluster uses, so a later restore begins above all that an earlier one has reached.
const REVISIONS_PER_MS: u64 = 1000;
/// 139 years. Whatever the clock says, revisions stay below 2^53, where JSON's numbers are exact.
const AGE_MS_MAX: u64 = 1 << 42;

/// Skips the numbers that the time since the backup stands for. Must run before the entry advances the clock.
pub(crate) fn skip_time_since_backup(txn: &mut Txn<'_>, events: &mut Vec<Event>, at_ms: u64) -> io::Result<()> {
    // Every entry leaves a time for the next sweep, and only a restore resets it.
    let Some(clock) = CLOCK.get(txn, &())?.filter(|clock| clock.next_sweep_ms == 0) else { return Ok(()) };
    let margin = at_ms.saturating_sub(clock.now_ms).min(AGE_MS_MAX) * REVISIONS_PER_MS;
    worker::skip_revisions(txn, margin)?;
    journal::skip_ids(txn, margin)?;
    keyspace::skip_revisions(txn, margin.cast_signed())?;
    // Watchers that are already connected must find out that their history is compacted.
    let revision = keyspace::revisions(txn)?.current;
    events.push(Event::KeysChanged(Arc::new(KeysChanged { revision, events: None })));
    Ok(())
}
