//! Level 0 segments: their deletes are written into the files of the segments that they concern. Searches apply all of
//! them to every segment until then, so they do not wait for long.

use roost_core::config::Compaction;
use roost_core::state::physical_ms;

use crate::compaction::picture::{Channel, Collection, Deletes, Group};

/// Deletes of a collection that got none for this time are compacted even if they are few.
const IDLE_MS: u64 = 30_000;
/// Maximum number of inputs, which one command must hold.
const INPUTS_MAX: usize = 4096;

/// Whether the collection got no deletes for a while. Timestamps that are far ahead of the clock do not tell.
pub(super) fn is_idle(collection: &Collection, now_ms: u64) -> bool {
    let last = collection.groups().flat_map(|group| &group.deletes).map(|deletes| deletes.until_ts).max();
    last.is_none_or(|ts| physical_ms(ts).abs_diff(now_ms) >= IDLE_MS)
}

/// Returns the level 0 segments that are compacted, those of each compaction together, the oldest first. With `all`,
/// they may be few. Deletes wait while rows that are older than them are not yet in flushed segments.
pub(in crate::compaction) fn batches(
    channel: &Channel,
    group: &Group,
    all: bool,
    settings: &Compaction,
) -> Vec<Vec<i64>> {
    let overlapping = channel.groups.iter().filter(|other| other.overlaps(group.partition_id));
    let unsaved_from = overlapping.map(|other| other.unsaved_from).min().unwrap_or(0);
    let mut ready: Vec<&Deletes> = group.deletes.iter().filter(|deletes| deletes.until_ts <= unsaved_from).collect();
    ready.sort_unstable_by_key(|deletes| (deletes.until_ts, deletes.id));
    let mut batches = Vec::new();
    let mut batch = Batch::default();
    for deletes in ready {
        if !batch.has_room_for(deletes, settings) {
            batches.push(std::mem::take(&mut batch));
        }
        batch.add(deletes);
    }
    batches.push(batch);
    batches.retain(|batch| !batch.ids.is_empty() && (all || batch.is_worth_it(settings)));
    batches.into_iter().map(|batch| batch.ids).collect()
}

#[derive(Default)]
struct Batch {
    ids: Vec<i64>,
    logs: u64,
    bytes: u64,
}

impl Batch {
    /// A segment that is too large for any compaction gets its own.
    fn has_room_for(&self, deletes: &Deletes, settings: &Compaction) -> bool {
        self.ids.is_empty()
            || (self.ids.len() < INPUTS_MAX
                && self.logs.saturating_add(deletes.logs) <= settings.level0_max_logs
                && self.bytes.saturating_add(deletes.bytes) <= settings.level0_max_bytes)
    }

    fn add(&mut self, deletes: &Deletes) {
        self.ids.push(deletes.id);
        // A segment without logs counts as well, because commands limit the number of segments.
        self.logs = self.logs.saturating_add(deletes.logs.max(1));
        self.bytes = self.bytes.saturating_add(deletes.bytes);
    }

    fn is_worth_it(&self, settings: &Compaction) -> bool {
        self.logs >= settings.level0_min_logs || self.bytes >= settings.level0_min_bytes
    }
}
