//! Since when the deletes of each collection wait for a compaction. They have no task meanwhile, or one after another
//! that ends without a result, so the ages of tasks do not show it.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use roost_core::config::Compaction;
use tokio::time::Instant;

use super::picture::Collection;

/// A streaming node may keep a segment growing for a day, and later deletes must wait for it.
const GROWING_MAX: Duration = Duration::from_secs(25 * 60 * 60);

/// By collection, according to the planner's last reads.
#[derive(Default)]
pub(crate) struct WaitingDeletes(Mutex<BTreeMap<i64, (Oldest, Instant)>>);

/// The first level 0 segment of a collection whose deletes are enough for a compaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Oldest {
    /// Whether older rows are not flushed yet.
    is_blocked: bool,
    until_ts: u64,
    segment: i64,
}

impl WaitingDeletes {
    pub(super) fn clear(&self) {
        self.0.lock().clear();
    }

    /// Notes what was read of a collection. It does not exist if that is `None`.
    pub(super) fn note(&self, id: i64, collection: Option<&Collection>, settings: &Compaction) {
        let collection = collection.filter(|_| settings.enabled && settings.automatic);
        // The inputs of a running compaction are not listed, and may return.
        if collection.is_some_and(|collection| collection.groups().any(|group| group.deleting > 0)) {
            return;
        }
        let mut all = self.0.lock();
        match collection.and_then(|collection| oldest(collection, settings)) {
            Some(now) if all.get(&id).is_some_and(|(before, _)| *before == now) => {}
            Some(now) => _ = all.insert(id, (now, Instant::now())),
            None => _ = all.remove(&id),
        }
    }

    /// Returns each collection whose deletes have waited for longer, with the segment, its wait and the cause.
    pub(crate) fn late(&self, limit: Duration) -> Vec<(i64, i64, Duration, &'static str)> {
        let late = |(id, (oldest, since)): (&i64, &(Oldest, Instant))| {
            let (limit, why) = match oldest.is_blocked {
                true => (limit.max(GROWING_MAX), "older rows are still growing or being imported, so flush them"),
                false => (limit, "merges of its partition still run, or its own compactions end without a result"),
            };
            (since.elapsed() > limit).then(|| (*id, oldest.segment, since.elapsed(), why))
        };
        self.0.lock().iter().filter_map(late).collect()
    }
}

fn oldest(collection: &Collection, settings: &Compaction) -> Option<Oldest> {
    let groups = collection.channels.iter().flat_map(|channel| channel.groups.iter().map(move |one| (channel, one)));
    let of_groups = groups.filter_map(|(channel, group)| {
        let first = group.deletes.iter().min_by_key(|deletes| (deletes.until_ts, deletes.id))?;
        let is_blocked = super::policy::deletes::batches(channel, group, false, settings).is_empty();
        let logs = group.deletes.iter().map(|deletes| deletes.logs.max(1)).fold(0, u64::saturating_add);
        let oldest = Oldest { is_blocked, until_ts: first.until_ts, segment: first.id };
        (!is_blocked || logs >= settings.level0_min_logs).then_some(oldest)
    });
    of_groups.min()
}

#[cfg(test)]
mod tests {
    use super::super::picture::{Channel, Deletes, Group};
    use super::*;

    fn collection(ids: std::ops::Range<i64>, change: impl FnOnce(&mut Group)) -> Collection {
        let deletes = ids.map(|id| Deletes { id, until_ts: id.cast_unsigned(), logs: 1, bytes: 1 }).collect();
        let mut group = Group { deletes, ..Group::new(-1) };
        change(&mut group);
        Collection { channels: vec![Channel { groups: vec![group], ..Channel::default() }], ..Collection::default() }
    }

    #[tokio::test(start_paused = true)]
    async fn deletes_are_late_if_the_oldest_outlasts_its_compactions() {
        const HOUR: Duration = Duration::from_secs(3600);
        let (waiting, settings) = (WaitingDeletes::default(), Compaction::default());
        let note = |id, collection: Collection| waiting.note(id, Some(&collection), &settings);
        let late = || waiting.late(HOUR).into_iter().map(|(id, ..)| id).collect::<Vec<_>>();
        note(1, collection(1..26, |_| {}));
        note(2, collection(1..26, |_| {}));
        note(3, collection(1..26, |group| group.unsaved_from = 0));
        note(4, collection(1..2, |_| {}));
        tokio::time::advance(HOUR * 2).await;
        note(1, collection(26..27, |group| group.deleting = 1));
        note(1, collection(1..28, |_| {}));
        note(2, collection(26..50, |_| {}));
        assert_eq!(late(), [1]);
        waiting.note(1, None, &settings);
        note(2, collection(0..0, |_| {}));
        tokio::time::advance(GROWING_MAX).await;
        assert_eq!(late(), [3]);
    }
}
