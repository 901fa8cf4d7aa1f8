//! Level 0 segments: their deletes are written into the files of the segments that they concern. Searches apply all of
//! them to every segment until then, so they do not wait for long.

use roost_core::state::physical_ms;

use crate::compaction::picture::{Channel, Collection, Deletes, Group};

/// Deletes of a collection that got none for this time are compacted even if they are few.
const IDLE_MS: u64 = 30_000;
/// Otherwise there must be this many logs (Milvus: dataCoord.compaction.levelzero.forceTrigger.deltalogMinNum) or bytes
/// (`minSize`).
const LOGS_MIN: u64 = 10;
const BYTES_MIN: u64 = 8 << 20;
/// Maximum number of logs of one compaction (Milvus: dataCoord.compaction.levelzero.forceTrigger.deltalogMaxNum), and
/// of bytes (`maxSize`).
const LOGS_MAX: u64 = 1000;
const BYTES_MAX: u64 = 64 << 20;

/// Whether the collection got no deletes for a while.
pub(super) fn is_idle(collection: &Collection, now_ms: u64) -> bool {
    let last = collection.groups().flat_map(|group| &group.deletes).map(|deletes| deletes.until_ts).max();
    last.is_none_or(|ts| physical_ms(ts).saturating_add(IDLE_MS) <= now_ms)
}

/// Returns the level 0 segments that are compacted, those of each compaction together, the oldest first. With `all`,
/// they may be few. Deletes wait while rows that are older than them are not yet in flushed segments.
pub(super) fn batches(channel: &Channel, group: &Group, all: bool) -> Vec<Vec<i64>> {
    let overlapping = channel.groups.iter().filter(|other| other.overlaps(group.partition_id));
    let unsaved_from = overlapping.map(|other| other.unsaved_from).min().unwrap_or(0);
    let mut ready: Vec<&Deletes> = group.deletes.iter().filter(|deletes| deletes.until_ts <= unsaved_from).collect();
    ready.sort_unstable_by_key(|deletes| (deletes.until_ts, deletes.id));
    let mut batches = Vec::new();
    let mut batch = Batch::default();
    for deletes in ready {
        if !batch.has_room_for(deletes) {
            batches.push(std::mem::take(&mut batch));
        }
        batch.add(deletes);
    }
    batches.push(batch);
    batches.retain(|batch| !batch.ids.is_empty() && (all || batch.is_worth_it()));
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
    fn has_room_for(&self, deletes: &Deletes) -> bool {
        self.ids.is_empty()
            || (self.logs.saturating_add(deletes.logs) <= LOGS_MAX
                && self.bytes.saturating_add(deletes.bytes) <= BYTES_MAX)
    }

    fn add(&mut self, deletes: &Deletes) {
        self.ids.push(deletes.id);
        // A segment without logs counts as well, because commands limit the number of segments.
        self.logs = self.logs.saturating_add(deletes.logs.max(1));
        self.bytes = self.bytes.saturating_add(deletes.bytes);
    }

    fn is_worth_it(&self) -> bool {
        self.logs >= LOGS_MIN || self.bytes >= BYTES_MIN
    }
}
