//! Tracks per-collection statistics. Totals that the state machine maintains are read directly. Statistics that need a
//! segment scan are computed incrementally, round-robin across collections, within a time budget per round.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::time::{Duration, Instant};

use roost_datacoord::usage::{self, GarbageUsage, SegmentCounter, SegmentCounts, SegmentUsage};
use roost_querycoord::collection_percent;
use roost_state_machine::pb::store;
use roost_state_machine::state::catalog::name::QualifiedName;
use roost_state_machine::state::engine::tables::{COLLECTION_SUMMARIES, INDEXES, SEGMENT_TOTALS};
use roost_state_machine::state::undrop::UndropView;
use roost_state_machine::state::{View, physical_ms};

use super::dirty::DirtySet;

/// The statistics of a live collection, or of a dropped one that still has files.
#[derive(Debug, Default)]
pub(super) struct CollectionStats {
    pub database: String,
    pub name: String,
    pub aliases: Vec<String>,
    /// `database.name` in lower case, and a further line for each alias, for searches.
    pub search_key: String,
    /// `None` if the collection is dropped.
    pub catalog: Option<CatalogStats>,
    /// The totals of the segments that are not dropped.
    pub live: SegmentUsage,
    pub counts: SegmentCounts,
    discarded_indexes: GarbageUsage,
    /// Whether the collection is dropped but still has segment records, which may not be counted yet.
    has_dropped_segments: bool,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CatalogStats {
    pub partitions: u64,
    pub aliases: u64,
    pub indexes: u64,
    /// The number of per-segment index builds.
    pub finished_builds: u64,
    pub failed_builds: u64,
    pub is_loaded: bool,
}

impl CollectionStats {
    pub fn garbage(&self) -> GarbageUsage {
        self.counts.garbage.merge(self.discarded_indexes)
    }

    /// Whether `roostctl storage list` shows the collection.
    pub fn is_listed(&self) -> bool {
        self.catalog.is_some() || self.has_dropped_segments || !self.garbage().is_empty()
    }

    fn rename(&mut self, database: String, name: String, aliases: Vec<String>) {
        let line = |name: &String| QualifiedName::new(&database, name).to_string().to_lowercase();
        self.search_key = Vec::from_iter([&name].into_iter().chain(&aliases).map(line)).join("\n");
        self.database = database;
        self.name = name;
        self.aliases = aliases;
    }
}

/// The state of a collection's ongoing segment scan.
#[derive(Clone, Copy, Debug)]
struct ScanState {
    /// The current statistics include all changes before this time. `None` before the first scan completes.
    counted_ms: Option<u64>,
    /// When this scan started; its result includes all earlier changes.
    begun_ms: u64,
    /// Whether the collection has changed since the scan started.
    is_outdated: bool,
}

#[derive(Debug, Default)]
pub(super) struct InventoryTracker {
    pub entries: BTreeMap<i64, CollectionStats>,
    /// The collections that are still loading, with the time of the load request.
    pub loading: BTreeMap<i64, u64>,
    scan_queue: VecDeque<SegmentCounter>,
    scans: BTreeMap<i64, ScanState>,
    /// When the last round began.
    round_ms: Option<u64>,
    /// The last seen GC status. GC deletes records without emitting events, so a status change is the only signal.
    gc_status: Option<store::Garbage>,
    has_changed: bool,
}

impl InventoryTracker {
    /// Returns the time up to which the statistics include all changes, or `None` before the first full scan ends.
    pub fn counted_ms(&self) -> Option<u64> {
        self.scans.values().map(|scan| scan.counted_ms).fold(self.round_ms, Option::min)
    }

    pub fn is_complete(&self) -> bool {
        self.counted_ms().is_some()
    }

    /// Returns whether any statistic may have changed since the last call.
    pub fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.has_changed)
    }

    /// Reloads the dirty collections, then scans segments until `budget` is spent.
    pub fn run_round(&mut self, view: &View<'_>, mut dirty: DirtySet, now_ms: u64, budget: Duration) -> io::Result<()> {
        // Always reload loading collections, because load progress does not always emit an event.
        dirty.catalog.extend(self.loading.keys());
        self.update(view, dirty, now_ms)?;
        self.rescan_after_gc(view, now_ms)?;
        self.has_changed |= self.round_ms.replace(now_ms).is_none();
        let started = Instant::now();
        while let Some(mut counter) = self.scan_queue.pop_front() {
            if counter.step(view)? {
                self.finish_scan(counter, now_ms);
            } else {
                self.scan_queue.push_back(counter);
            }
            if started.elapsed() >= budget {
                break;
            }
        }
        Ok(())
    }

    /// Reloads the stored totals of the dirty collections, and queues their segment scans.
    pub fn update(&mut self, view: &View<'_>, dirty: DirtySet, now_ms: u64) -> io::Result<()> {
        let DirtySet { everything, names, mut catalog, mut segments } = dirty;
        if everything {
            catalog.extend(COLLECTION_SUMMARIES.keys(view.as_ref(), &i64::MIN, &i64::MAX, usize::MAX)?);
            catalog.extend(self.entries.keys());
            segments.extend(view.garbage().collections_with_records()?);
            let counted = self.entries.iter().filter(|(_, entry)| entry.counts != SegmentCounts::default());
            segments.extend(counted.map(|(id, _)| *id));
            self.gc_status = None;
        }
        for id in &segments {
            self.queue_scan(*id, now_ms);
        }
        let ids: BTreeSet<i64> = names.into_iter().chain(catalog).chain(segments).collect();
        ids.into_iter().try_for_each(|id| self.reload(view, id))
    }

    fn queue_scan(&mut self, id: i64, now_ms: u64) {
        let new_scan = ScanState { counted_ms: self.round_ms, begun_ms: now_ms, is_outdated: false };
        self.scans.entry(id).and_modify(|scan| scan.is_outdated = true).or_insert_with(|| {
            self.scan_queue.push_back(SegmentCounter::new(id));
            new_scan
        });
    }

    fn finish_scan(&mut self, counter: SegmentCounter, now_ms: u64) {
        let id = counter.collection_id;
        if let Some(entry) = self.entries.get_mut(&id) {
            entry.counts = counter.counts;
        }
        if let Some(scan) = self.scans.remove(&id).filter(|scan| scan.is_outdated) {
            self.scans.insert(id, ScanState { counted_ms: Some(scan.begun_ms), begun_ms: now_ms, is_outdated: false });
            self.scan_queue.push_back(SegmentCounter::new(id));
        }
        self.mark_changed(id);
    }

    /// Also evicts the collection if nothing is left of it.
    fn mark_changed(&mut self, id: i64) {
        self.has_changed = true;
        if !self.scans.contains_key(&id) && self.entries.get(&id).is_some_and(|entry| !entry.is_listed()) {
            self.entries.remove(&id);
        }
    }

    fn reload(&mut self, view: &View<'_>, id: i64) -> io::Result<()> {
        let entry = self.entries.entry(id).or_default();
        entry.live = live_segments(view, id)?;
        self.loading.remove(&id);
        if let Some(row) = view.collection_by_id(id)? {
            entry.has_dropped_segments = false;
            let percent = collection_percent(view, id)?;
            entry.catalog = Some(CatalogStats { is_loaded: percent == Some(100), ..catalog_stats(view, &row)? });
            let aliases = view.aliases_of(&row)?;
            entry.rename(view.database_by_id(row.database_id)?.unwrap_or_default().name, row.name, aliases);
            if percent.is_some_and(|percent| percent < 100) {
                self.loading.insert(id, physical_ms(view.load(id)?.unwrap_or_default().updated_ts));
            }
        } else {
            entry.catalog = None;
            entry.has_dropped_segments = !view.garbage().is_purged(id, None)?;
            match UndropView::new(view.as_ref()).get(id)? {
                Some(dropped) => entry.rename(dropped.database, dropped.name, Vec::new()),
                None if entry.name.is_empty() => entry.rename(String::new(), id.to_string(), Vec::new()),
                None => {}
            }
        }
        self.mark_changed(id);
        Ok(())
    }

    /// Rescans the collections that have garbage if GC has made progress.
    fn rescan_after_gc(&mut self, view: &View<'_>, now_ms: u64) -> io::Result<()> {
        let status = view.garbage().status()?;
        if self.gc_status.as_ref() == Some(&status) {
            return Ok(());
        }
        self.gc_status = Some(status);
        let mut discarded = usage::discarded_indexes(view)?;
        let with_garbage =
            self.entries.iter().filter(|(_, entry)| entry.has_dropped_segments || !entry.garbage().is_empty());
        let ids: BTreeSet<i64> = with_garbage.map(|(id, _)| id).chain(discarded.keys()).copied().collect();
        for id in ids {
            self.queue_scan(id, now_ms);
            self.reload(view, id)?;
            self.entries.entry(id).or_default().discarded_indexes = discarded.remove(&id).unwrap_or_default();
        }
        Ok(())
    }
}

fn to_u64(number: i64) -> u64 {
    u64::try_from(number).unwrap_or(0)
}

fn live_segments(view: &View<'_>, id: i64) -> io::Result<SegmentUsage> {
    let mut live = SegmentUsage::default();
    SEGMENT_TOTALS.for_each(view.as_ref(), &id, |_, totals| {
        live.add(SegmentUsage {
            segments: to_u64(totals.segments),
            rows: to_u64(totals.rows),
            bytes: to_u64(totals.disk_bytes),
        });
    })?;
    Ok(live)
}

fn catalog_stats(view: &View<'_>, row: &store::Collection) -> io::Result<CatalogStats> {
    let mut stats =
        CatalogStats { partitions: row.partitions.into(), aliases: row.aliases.into(), ..Default::default() };
    for (_, index_id) in INDEXES.keys(view.as_ref(), &(row.id, i64::MIN), &(row.id, i64::MAX), usize::MAX)? {
        let totals = view.tasks().index_totals(row.id, index_id)?;
        stats.indexes += 1;
        stats.finished_builds += to_u64(totals.finished_segments);
        stats.failed_builds += to_u64(totals.failed_segments);
    }
    Ok(stats)
}
