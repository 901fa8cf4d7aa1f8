//! The loaded memory of a database, and its ceiling. A replica counts with the uncompressed size of the saved rows in
//! its partitions, which all nodes agree on. An idle collection counts too, so that waking it is never refused.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;

use roost_machine::kv::Read;

use crate::error::Rejection;
use crate::pb::common::{SegmentLevel, SegmentState};
use crate::pb::store;
use crate::state::engine::tables::{COLLECTIONS, DATABASE_COLLECTIONS, LOADS};
use crate::state::{ApplyError, Ceiling, SegmentView};

const LIVE_STATES: [SegmentState; 4] =
    [SegmentState::Growing, SegmentState::Sealed, SegmentState::Flushing, SegmentState::Flushed];

/// Returns the bytes of one replica.
fn replica_bytes(read: &dyn Read, load: &store::Load) -> io::Result<u64> {
    let mut bytes = 0_u64;
    for vchannel in COLLECTIONS.get_or_default(read, &load.collection_id)?.vchannels {
        for state in LIVE_STATES {
            let mut segments = SegmentView::new(read).by_channel_state(&vchannel, state)?;
            segments.retain(|row| row.level() != SegmentLevel::L0 && load.includes(row.partition_id));
            bytes = segments.iter().map(|row| row.memory_bytes).fold(bytes, u64::saturating_add);
        }
    }
    Ok(bytes)
}

/// Returns the bytes of all replicas of a collection, or `None` if it is not loaded.
pub fn collection_bytes(read: &dyn Read, collection_id: i64) -> io::Result<Option<u64>> {
    let Some(load) = LOADS.get(read, &collection_id)? else { return Ok(None) };
    Ok(Some(replica_bytes(read, &load)?.saturating_mul(load.replicas.len() as u64)))
}

pub fn database_bytes(read: &dyn Read, database_id: i64) -> io::Result<u64> {
    let mut bytes = 0_u64;
    for ((_, id), _) in DATABASE_COLLECTIONS.page(read, &database_id, None, usize::MAX)? {
        bytes = bytes.saturating_add(collection_bytes(read, id)?.unwrap_or(0));
    }
    Ok(bytes)
}

/// Admits the loads of one command. It counts each database only once, and only if it has a ceiling.
#[derive(Default)]
pub(crate) struct MemoryBudget {
    used: BTreeMap<i64, u64>,
}

impl MemoryBudget {
    /// Fails if `replicas` replicas of `new` need more memory than `old` has, and the ceiling leaves no room for that.
    /// Must be called before the load is written.
    pub fn admit(
        &mut self,
        read: &dyn Read,
        database: &store::Database,
        old: Option<&store::Load>,
        (new, replicas): (&store::Load, usize),
    ) -> Result<(), ApplyError> {
        let Some(ceiling) = database.ceiling(Ceiling::Memory) else { return Ok(()) };
        let bytes =
            |load, replicas: usize| Ok::<_, io::Error>(replica_bytes(read, load)?.saturating_mul(replicas as u64));
        let before = old.map_or(Ok(0), |old| bytes(old, old.replicas.len()))?;
        let after = bytes(new, replicas)?;
        let used = match self.used.entry(database.id) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(database_bytes(read, database.id)?),
        };
        let total = used.saturating_sub(before).saturating_add(after);
        if after > before && total > ceiling {
            let detail = format!(
                "database {} has {used} bytes loaded, and {} more would exceed its memory ceiling of {ceiling} bytes",
                database.name,
                after - before
            );
            return Err(Rejection::QuotaExceeded { detail }.into());
        }
        *used = total;
        Ok(())
    }
}
