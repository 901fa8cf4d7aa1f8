//! The figures of every collection. Those that the tables keep are read at once. Those that need every segment are
//! counted within a budget of time, and collections take turns.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::time::{Duration, Instant};

use roost_core::pb::store;
use roost_core::state::tables::{COLLECTION_LINES, INDEXES, SEGMENT_TOTALS};
use roost_core::state::undrop::UndropView;
use roost_core::state::{View, physical_ms};
use roost_datacoord::usage::{self, Amount, Counting, Garbage, SegmentCounts};
use roost_querycoord::collection_percent;

use super::stale::Stale;

/// A collection that exists, or whose files do.
#[derive(Debug, Default)]
pub(super) struct Entry {
    pub database: String,
    pub name: String,
    /// `database.name` in lower case, for searches.
    pub folded: String,
    /// `None` if it is dropped.
    pub definition: Option<Definition>,
    /// Its segments that are not dropped.
    pub live: Amount,
    pub counts: SegmentCounts,
    discarded_indexes: Garbage,
    /// It is dropped and has records of segments, which may not be counted yet.
    has_remains: bool,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Definition {
    pub partitions: u64,
    pub aliases: u64,
    pub indexes: u64,
    /// Builds of these indexes for a segment.
    pub finished_builds: u64,
    pub failed_builds: u64,
    pub is_loaded: bool,
}

impl Entry {
    pub fn garbage(&self) -> Garbage {
        self.counts.garbage.with(self.discarded_indexes)
    }

    /// Whether operators have any reason to see it.
    pub fn is_listed(&self) -> bool {
        self.definition.is_some() || self.has_remains || !self.garbage().is_empty()
    }

    fn rename(&mut self, database: String, name: String) {
        self.folded = format!("{database}.{name}").to_lowercase();
        (self.database, self.name) = (database, name);
    }
}

/// A collection whose segments are being counted.
#[derive(Clone, Copy, Debug)]
struct Open {
    /// Its figures have all changes before this time. `None`: it has none yet.
    counted_ms: Option<u64>,
    /// The same for the figures that are being counted.
    begun_ms: u64,
    /// It has changed since.
    is_outdated: bool,
}

#[derive(Debug, Default)]
pub(super) struct Ledger {
    pub entries: BTreeMap<i64, Entry>,
    /// The collections whose load is not complete, and when it was requested.
    pub loading: BTreeMap<i64, u64>,
    turns: VecDeque<Counting>,
    open: BTreeMap<i64, Open>,
    /// When the last round began.
    round_ms: Option<u64>,
    /// Garbage collection deletes records without an event, but its own row changes.
    collected: Option<store::Garbage>,
    has_changed: bool,
}

impl Ledger {
    /// Returns the time before which all changes are in the figures, or `None` before the first count has ended.
    pub fn counted_ms(&self) -> Option<u64> {
        self.open.values().map(|open| open.counted_ms).fold(self.round_ms, Option::min)
    }

    pub fn is_complete(&self) -> bool {
        self.counted_ms().is_some()
    }

    /// Returns whether any figure may have changed since the last call.
    pub fn take_change(&mut self) -> bool {
        std::mem::take(&mut self.has_changed)
    }

    /// Reads all that is stale, and counts segments for the time `slice`.
    pub fn round(&mut self, view: &View<'_>, mut stale: Stale, now_ms: u64, slice: Duration) -> io::Result<()> {
        // Not every step of a load has an event.
        stale.definitions.extend(self.loading.keys());
        self.update(view, stale, now_ms)?;
        self.follow_collector(view, now_ms)?;
        self.has_changed |= self.round_ms.replace(now_ms).is_none();
        let began = Instant::now();
        while let Some(mut counting) = self.turns.pop_front() {
            if counting.step(view)? {
                self.finish(counting, now_ms);
            } else {
                self.turns.push_back(counting);
            }
            if began.elapsed() >= slice {
                break;
            }
        }
        Ok(())
    }

    /// Reads what the tables keep, and queues the counts of segments.
    pub fn update(&mut self, view: &View<'_>, stale: Stale, now_ms: u64) -> io::Result<()> {
        let Stale { everything, names, mut definitions, mut segments } = stale;
        if everything {
            definitions.extend(COLLECTION_LINES.keys(view.as_ref(), &i64::MIN, &i64::MAX, usize::MAX)?);
            definitions.extend(self.entries.keys());
            segments.extend(view.garbage().collections_with_records()?);
            let counted = self.entries.iter().filter(|(_, entry)| entry.counts != SegmentCounts::default());
            segments.extend(counted.map(|(id, _)| *id));
            self.collected = None;
        }
        segments.iter().for_each(|id| self.queue(*id, now_ms));
        let all: BTreeSet<i64> = names.into_iter().chain(definitions).chain(segments).collect();
        all.into_iter().try_for_each(|id| self.read(view, id))
    }

    fn queue(&mut self, id: i64, now_ms: u64) {
        let fresh = Open { counted_ms: self.round_ms, begun_ms: now_ms, is_outdated: false };
        self.open.entry(id).and_modify(|open| open.is_outdated = true).or_insert_with(|| {
            self.turns.push_back(Counting::new(id));
            fresh
        });
    }

    fn finish(&mut self, counting: Counting, now_ms: u64) {
        let id = counting.collection_id;
        if let Some(entry) = self.entries.get_mut(&id) {
            entry.counts = counting.counts;
        }
        if let Some(open) = self.open.remove(&id).filter(|open| open.is_outdated) {
            self.open.insert(id, Open { counted_ms: Some(open.begun_ms), begun_ms: now_ms, is_outdated: false });
            self.turns.push_back(Counting::new(id));
        }
        self.changed(id);
    }

    /// Forgets a collection of which nothing is left.
    fn changed(&mut self, id: i64) {
        self.has_changed = true;
        if !self.open.contains_key(&id) && self.entries.get(&id).is_some_and(|entry| !entry.is_listed()) {
            self.entries.remove(&id);
        }
    }

    fn read(&mut self, view: &View<'_>, id: i64) -> io::Result<()> {
        let entry = self.entries.entry(id).or_default();
        entry.live = live_segments(view, id)?;
        self.loading.remove(&id);
        if let Some(row) = view.collection_by_id(id)? {
            entry.has_remains = false;
            let percent = collection_percent(view, id)?;
            entry.definition = Some(Definition { is_loaded: percent == Some(100), ..definition(view, &row)? });
            entry.rename(view.database_by_id(row.database_id)?.unwrap_or_default().name, row.name);
            if percent.is_some_and(|percent| percent < 100) {
                self.loading.insert(id, physical_ms(view.load(id)?.unwrap_or_default().updated_ts));
            }
        } else {
            entry.definition = None;
            entry.has_remains = !view.garbage().is_clean(id, None)?;
            match UndropView::new(view.as_ref()).get(id)? {
                Some(dropped) => entry.rename(dropped.database, dropped.name),
                None if entry.name.is_empty() => entry.rename(String::new(), id.to_string()),
                None => {}
            }
        }
        self.changed(id);
        Ok(())
    }

    /// Counts all garbage again after a step of garbage collection.
    fn follow_collector(&mut self, view: &View<'_>, now_ms: u64) -> io::Result<()> {
        let status = view.garbage().status()?;
        if self.collected.as_ref() == Some(&status) {
            return Ok(());
        }
        self.collected = Some(status);
        let mut discarded = usage::discarded_indexes(view)?;
        let with_garbage = self.entries.iter().filter(|(_, entry)| entry.has_remains || !entry.garbage().is_empty());
        let ids: BTreeSet<i64> = with_garbage.map(|(id, _)| id).chain(discarded.keys()).copied().collect();
        for id in ids {
            self.queue(id, now_ms);
            self.read(view, id)?;
            self.entries.entry(id).or_default().discarded_indexes = discarded.remove(&id).unwrap_or_default();
        }
        Ok(())
    }
}

fn count(number: i64) -> u64 {
    u64::try_from(number).unwrap_or(0)
}

fn live_segments(view: &View<'_>, id: i64) -> io::Result<Amount> {
    let mut live = Amount::default();
    SEGMENT_TOTALS.for_each(view.as_ref(), &id, |_, totals| {
        live.add(Amount {
            segments: count(totals.segments),
            rows: count(totals.rows),
            bytes: count(totals.disk_bytes),
        });
    })?;
    Ok(live)
}

fn definition(view: &View<'_>, row: &store::Collection) -> io::Result<Definition> {
    let mut found = Definition { partitions: row.partitions.into(), aliases: row.aliases.into(), ..Default::default() };
    for (_, index_id) in INDEXES.keys(view.as_ref(), &(row.id, i64::MIN), &(row.id, i64::MAX), usize::MAX)? {
        let totals = view.tasks().index_totals(row.id, index_id)?;
        found.indexes += 1;
        found.finished_builds += count(totals.finished_segments);
        found.failed_builds += count(totals.failed_segments);
    }
    Ok(found)
}
