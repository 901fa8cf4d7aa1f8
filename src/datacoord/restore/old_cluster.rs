//! What the markers in the object store say about the cluster that used the WALs before: whether it still runs, and
//! how far its timestamps went. Nodes skip every message that is not newer than their checkpoint, so lower timestamps
//! would lose acknowledged rows.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use roost_core::cluster::call_error::CallError;
use roost_core::cluster::leader::Leader;
use roost_core::cluster::leader::tso::TsoAllocator;
use roost_core::limits::CALL_TIMEOUT_DEFAULT;
use roost_core::state::{Command, ExtendTso};

use crate::gc::MarkerHeartbeat;

/// The markers of other clusters, by name.
pub(super) type ForeignMarkers = BTreeMap<String, MarkerHeartbeat>;

/// Tells whether markers are still renewed, also if their clock is ahead of this node's.
#[derive(Default)]
pub(super) struct MarkerWatch {
    /// The time in each marker, and when this node first read it.
    seen: BTreeMap<String, (u64, Instant)>,
}

impl MarkerWatch {
    /// Fails while the writer of a marker may still run.
    pub(super) fn check_all_stale(&mut self, markers: &ForeignMarkers) -> Result<(), String> {
        let mut remaining = Vec::new();
        for (name, marker) in markers {
            let known = self.seen.get(name).filter(|(written_ms, _)| *written_ms == marker.written_ms);
            let since = known.map_or_else(Instant::now, |(_, since)| *since);
            self.seen.insert(name.clone(), (marker.written_ms, since));
            let unrenewed = Duration::from_millis(marker.ttl_ms()).saturating_sub(since.elapsed());
            remaining.push((name, marker.remaining().min(unrenewed)));
        }
        remaining.into_iter().try_for_each(|(name, remaining)| MarkerHeartbeat::check_stale(name, remaining))
    }
}

/// Makes all further timestamps at least `floor_ms`.
pub(super) async fn skip_timestamps(leader: &Leader, oracle: &TsoAllocator, floor_ms: u64) -> Result<(), CallError> {
    if floor_ms > leader.now_ms() {
        leader.propose(Command::ExtendTso(ExtendTso { bound_ms: floor_ms, operator_override: true })).await?;
        oracle.skip_to(floor_ms, Instant::now() + CALL_TIMEOUT_DEFAULT).await?;
    }
    Ok(())
}
