//! Tracks how long each collection's deletes have waited for L0 compaction. Task ages do not reveal this: waiting
//! deletes have either no task, or a series of tasks that end without a result. The same goes for backfills.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::Mutex;
use roost_config::CompactionConfig;
use tokio::time::Instant;

use super::summary::Collection;

/// A streaming node may keep a segment growing for a day, and later deletes must wait for it.
const GROWING_AGE_MAX: Duration = Duration::from_secs(25 * 60 * 60);

/// The waiting work, as of the planner's last read.
#[derive(Default)]
pub(crate) struct Backlog {
    /// Each collection's oldest waiting L0 segment, and when it was first seen.
    deletes: Mutex<BTreeMap<i64, (OldestL0, Instant)>>,
    /// The collections with an unfinished backfill, so that health checks need not read the others.
    backfills: Mutex<BTreeSet<i64>>,
}

/// The oldest L0 segment of a collection that has enough deletes to trigger a compaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct OldestL0 {
    /// Whether the deletes cannot be applied yet, because older inserts are still unflushed.
    is_blocked: bool,
    max_ts: u64,
    segment: i64,
}

/// A collection's oldest L0 segment, which has waited too long for compaction.
pub(crate) struct OverdueDeletes {
    pub collection_id: i64,
    pub segment_id: i64,
    pub waited: Duration,
    pub cause: &'static str,
}

impl Backlog {
    pub(super) fn clear(&self) {
        self.deletes.lock().clear();
        self.backfills.lock().clear();
    }

    pub(crate) fn backfills(&self) -> BTreeSet<i64> {
        self.backfills.lock().clone()
    }

    /// Updates a collection's entry when the planner reloads it. `None` means that the collection no longer exists.
    pub(super) fn record(&self, id: i64, collection: Option<&Collection>, settings: &CompactionConfig) {
        if collection.is_some_and(|collection| collection.has_backfill) {
            self.backfills.lock().insert(id);
        } else {
            self.backfills.lock().remove(&id);
        }
        let collection = collection.filter(|_| settings.enabled && settings.automatic);
        // The inputs of a running L0 compaction are not listed, but reappear if it fails, so keep the entry.
        if collection.is_some_and(|collection| collection.groups().any(|group| group.l0_tasks > 0)) {
            return;
        }
        let mut entries = self.deletes.lock();
        match collection.and_then(|collection| oldest(collection, settings)) {
            Some(current) if entries.get(&id).is_some_and(|(previous, _)| *previous == current) => {}
            Some(current) => _ = entries.insert(id, (current, Instant::now())),
            None => _ = entries.remove(&id),
        }
    }

    /// Returns an entry for each collection that has waited longer than `limit`.
    pub(crate) fn overdue(&self, limit: Duration) -> Vec<OverdueDeletes> {
        let overdue = |(id, (oldest, since)): (&i64, &(OldestL0, Instant))| {
            let (limit, cause) = if oldest.is_blocked {
                (limit.max(GROWING_AGE_MAX), "older rows are still growing or being imported, so flush them")
            } else {
                (limit, "merges of its partition still run, or its own compactions end without a result")
            };
            let waited = since.elapsed();
            (waited > limit).then_some(OverdueDeletes { collection_id: *id, segment_id: oldest.segment, waited, cause })
        };
        self.deletes.lock().iter().filter_map(overdue).collect()
    }
}

fn oldest(collection: &Collection, settings: &CompactionConfig) -> Option<OldestL0> {
    let groups =
        collection.channels.iter().flat_map(|channel| channel.groups.iter().map(move |group| (channel, group)));
    let candidates = groups.filter_map(|(channel, group)| {
        let first = group.l0.iter().min_by_key(|l0| (l0.max_ts, l0.id))?;
        let is_blocked = super::policy::level0::batches(channel, group, false, settings).is_empty();
        let deltalogs = group.l0.iter().map(|l0| l0.deltalogs.max(1)).fold(0, u64::saturating_add);
        let oldest = OldestL0 { is_blocked, max_ts: first.max_ts, segment: first.id };
        (!is_blocked || deltalogs >= settings.level0_min_logs).then_some(oldest)
    });
    candidates.min()
}

#[cfg(test)]
mod tests {
    use super::super::summary::{Channel, Group, L0Segment};
    use super::*;

    fn collection(ids: std::ops::Range<i64>, change: impl FnOnce(&mut Group)) -> Collection {
        let l0 =
            ids.map(|id| L0Segment { id, max_ts: id.cast_unsigned(), deltalogs: 1, ..L0Segment::default() }).collect();
        let mut group = Group { l0, ..Group::new(-1) };
        change(&mut group);
        Collection { channels: vec![Channel { groups: vec![group], ..Channel::default() }], ..Collection::default() }
    }

    #[tokio::test(start_paused = true)]
    async fn deletes_are_late_if_the_oldest_outlasts_its_compactions() {
        const HOUR: Duration = Duration::from_secs(3600);
        let backlog = Backlog::default();
        let settings = CompactionConfig::default();
        let record = |id, collection: Collection| backlog.record(id, Some(&collection), &settings);
        let overdue = || backlog.overdue(HOUR).into_iter().map(|deletes| deletes.collection_id).collect::<Vec<_>>();
        record(1, collection(1..26, |_| {}));
        record(2, collection(1..26, |_| {}));
        record(3, collection(1..26, |group| group.unflushed_ts = 0));
        record(4, collection(1..2, |_| {}));
        tokio::time::advance(HOUR * 2).await;
        record(1, collection(26..27, |group| group.l0_tasks = 1));
        record(1, collection(1..28, |_| {}));
        record(2, collection(26..50, |_| {}));
        assert_eq!(overdue(), [1]);
        backlog.record(1, None, &settings);
        record(2, collection(0..0, |_| {}));
        tokio::time::advance(GROWING_AGE_MAX).await;
        assert_eq!(overdue(), [3]);
    }
}
