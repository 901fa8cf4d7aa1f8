//! L0 compaction policy: moves the deletes of L0 segments into the deltalogs of the affected segments. Until then,
//! searches apply every L0 delete to every segment, so L0 segments are compacted promptly.

use roost_config::CompactionConfig;
use roost_state_machine::state::physical_ms;

use crate::compaction::summary::{Channel, Collection, Group, L0Segment};

/// After this long without new deletes, a collection's L0 segments are compacted even below the thresholds.
const IDLE_MS: u64 = 30_000;
/// Maximum number of input segments, because their ids must fit in one Raft log entry.
const INPUTS_MAX: usize = 4096;

/// Whether the collection has had no recent deletes. A timestamp far ahead of the clock does not count as recent.
pub(super) fn is_idle(collection: &Collection, now_ms: u64) -> bool {
    let last = collection.groups().flat_map(|group| &group.l0).map(|l0| l0.max_ts).max();
    last.is_none_or(|ts| physical_ms(ts).abs_diff(now_ms) >= IDLE_MS)
}

/// Returns the L0 segment ids to compact, one batch per compaction, oldest first. `force` ignores the minimum batch
/// size. Deletes are held back until all older rows are in flushed segments.
pub(in crate::compaction) fn batches(
    channel: &Channel,
    group: &Group,
    force: bool,
    settings: &CompactionConfig,
) -> Vec<Vec<i64>> {
    let overlapping = channel.groups.iter().filter(|other| other.overlaps(group.partition_id));
    let unflushed_ts = overlapping.map(|other| other.unflushed_ts).min().unwrap_or(0);
    let mut ready: Vec<&L0Segment> = group.l0.iter().filter(|l0| l0.max_ts <= unflushed_ts).collect();
    ready.sort_unstable_by_key(|l0| (l0.max_ts, l0.id));
    let mut batches = Vec::new();
    let mut batch = Batch::default();
    for l0 in ready {
        if !batch.fits(l0, settings) {
            batches.push(std::mem::take(&mut batch));
        }
        batch.add(l0);
    }
    batches.push(batch);
    batches.retain(|batch| !batch.ids.is_empty() && (force || batch.meets_threshold(settings)));
    batches.into_iter().map(|batch| batch.ids).collect()
}

#[derive(Default)]
struct Batch {
    ids: Vec<i64>,
    deltalogs: u64,
    bytes: u64,
}

impl Batch {
    /// An empty batch accepts any segment, so an oversized segment is compacted alone.
    fn fits(&self, l0: &L0Segment, settings: &CompactionConfig) -> bool {
        self.ids.is_empty()
            || (self.ids.len() < INPUTS_MAX
                && self.deltalogs.saturating_add(l0.deltalogs) <= settings.level0_max_logs
                && self.bytes.saturating_add(l0.bytes) <= settings.level0_max_bytes)
    }

    fn add(&mut self, l0: &L0Segment) {
        self.ids.push(l0.id);
        // Count at least one deltalog per segment, so that the deltalog limit also bounds the number of inputs.
        self.deltalogs = self.deltalogs.saturating_add(l0.deltalogs.max(1));
        self.bytes = self.bytes.saturating_add(l0.bytes);
    }

    fn meets_threshold(&self, settings: &CompactionConfig) -> bool {
        self.deltalogs >= settings.level0_min_logs || self.bytes >= settings.level0_min_bytes
    }
}
