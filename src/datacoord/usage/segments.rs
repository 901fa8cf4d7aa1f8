//! Counts the segments of one collection in short steps, so that a large collection delays nothing else.

use std::collections::BTreeMap;
use std::io;

use roost_state_machine::pb::common::{SegmentLevel, SegmentState};
use roost_state_machine::pb::store;
use roost_state_machine::state::View;
use roost_state_machine::state::data::collection_snapshot::SnapshotView;
use roost_state_machine::state::engine::tables::{COLLECTION_SEGMENTS, INDEXES};

use super::garbage::{GarbageUsage, Stage};

const SEGMENTS_PER_STEP: usize = 128;
/// Caps the storage version, because nodes may report any value.
const STORAGE_VERSION_MAX: i64 = 15;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SegmentKind {
    pub state: SegmentState,
    pub level: SegmentLevel,
    pub sorted: bool,
    pub importing: bool,
    pub storage_version: i64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SegmentUsage {
    pub segments: u64,
    pub rows: u64,
    pub bytes: u64,
}

impl SegmentUsage {
    pub fn add(&mut self, other: SegmentUsage) {
        self.segments = self.segments.saturating_add(other.segments);
        self.rows = self.rows.saturating_add(other.rows);
        self.bytes = self.bytes.saturating_add(other.bytes);
    }
}

/// Totals over the segments of one collection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SegmentCounts {
    /// Includes dropped segments until garbage collection discards them (claims their records to delete their files).
    pub kinds: BTreeMap<SegmentKind, SegmentUsage>,
    /// Size of the indexes that are in use.
    pub index_bytes: u64,
    pub garbage: GarbageUsage,
    /// Size of the dropped segments and indexes that collection snapshots retain. They do not count as garbage yet.
    pub snapshot_bytes: u64,
}

/// `None` for a collection without snapshots, which saves a read for each record.
type Snapshots<'a> = Option<SnapshotView<'a>>;

impl SegmentCounts {
    fn add_dropped(
        &mut self,
        holders: Snapshots<'_>,
        stage: Stage,
        id: i64,
        segments: u64,
        bytes: u64,
    ) -> io::Result<()> {
        match holders {
            Some(snapshots) if snapshots.is_referenced(id)? => {
                self.snapshot_bytes = self.snapshot_bytes.saturating_add(bytes)
            }
            _ => self.garbage.add(stage, id, segments, bytes),
        }
        Ok(())
    }

    /// Adds a segment's discarded indexes if a snapshot retains them. `garbage::discarded_indexes` counts the rest.
    fn add_held_indexes(&mut self, view: &View<'_>, holders: Snapshots<'_>, segment_id: i64) -> io::Result<()> {
        let Some(snapshots) = holders else { return Ok(()) };
        for index in view.garbage().discarded_indexes_of(segment_id)?.into_iter().filter_map(|row| row.index) {
            if snapshots.is_referenced(index.build_id)? {
                self.snapshot_bytes = self.snapshot_bytes.saturating_add(index.disk_bytes);
            }
        }
        Ok(())
    }
}

/// An incremental count. Steps may read different views, so the count must be repeated if the collection changes.
#[derive(Debug)]
pub struct SegmentCounter {
    pub collection_id: i64,
    pub counts: SegmentCounts,
    cursor: Option<(i64, i64, i64)>,
    /// Discarded segments are counted last, so that a segment discarded during the count is not missed.
    in_discarded_phase: bool,
}

impl SegmentCounter {
    pub fn new(collection_id: i64) -> Self {
        SegmentCounter { collection_id, counts: SegmentCounts::default(), cursor: None, in_discarded_phase: false }
    }

    /// Returns true when the count is complete.
    pub fn step(&mut self, view: &View<'_>) -> io::Result<bool> {
        let snapshots = SnapshotView::new(view.as_ref());
        let holders = snapshots.has_any(self.collection_id)?.then_some(snapshots);
        if !self.in_discarded_phase {
            let page = COLLECTION_SEGMENTS.page(
                view.as_ref(),
                &self.collection_id,
                self.cursor.as_ref(),
                SEGMENTS_PER_STEP,
            )?;
            self.add_segments(view, holders, page.iter().map(|((_, _, id), _)| *id))?;
            self.cursor = page.get(SEGMENTS_PER_STEP - 1).map(|(key, _)| *key);
            if self.cursor.is_some() {
                return Ok(false);
            }
            self.in_discarded_phase = true;
        }
        let page = view.garbage().discarded_keys(self.collection_id, self.cursor, SEGMENTS_PER_STEP)?;
        for (_, _, id) in &page {
            let Some(row) = view.garbage().discarded_segment(*id)? else { continue };
            let bytes = total_bytes(&row.segment.unwrap_or_default(), &row.indexes);
            self.counts.add_dropped(holders, Stage::Discarded { at_ms: row.at_ms }, *id, 1, bytes)?;
            self.counts.add_held_indexes(view, holders, *id)?;
        }
        self.cursor = page.get(SEGMENTS_PER_STEP - 1).copied();
        Ok(self.cursor.is_none())
    }

    fn add_segments(
        &mut self,
        view: &View<'_>,
        holders: Snapshots<'_>,
        ids: impl Iterator<Item = i64>,
    ) -> io::Result<()> {
        let collection = self.collection_id;
        let counts = &mut self.counts;
        let in_use = INDEXES.keys(view.as_ref(), &(collection, i64::MIN), &(collection, i64::MAX), usize::MAX)?;
        for id in ids {
            let Some(row) = view.segments().get(id)? else { continue };
            let usage = SegmentUsage { segments: 1, rows: u64::try_from(row.rows).unwrap_or(0), bytes: row.disk_bytes };
            counts.kinds.entry(kind(&row)).or_default().add(usage);
            let indexes = view.tasks().indexes(id)?;
            counts.add_held_indexes(view, holders, id)?;
            if row.state() == SegmentState::Dropped {
                let stage = Stage::Dropped { at_ms: row.dropped_at_ms };
                counts.add_dropped(holders, stage, id, 1, total_bytes(&row, &indexes))?;
                continue;
            }
            for index in indexes {
                if in_use.contains(&(collection, index.index_id)) {
                    counts.index_bytes = counts.index_bytes.saturating_add(index.disk_bytes);
                } else {
                    let stage = Stage::Unused { seen_ms: view.clock_ms()? };
                    counts.add_dropped(holders, stage, index.build_id, 0, index.disk_bytes)?;
                }
            }
        }
        Ok(())
    }
}

fn kind(row: &store::Segment) -> SegmentKind {
    SegmentKind {
        state: row.state(),
        level: row.level(),
        sorted: row.sorted,
        importing: row.importing,
        storage_version: row.storage_version.clamp(0, STORAGE_VERSION_MAX),
    }
}

fn total_bytes(row: &store::Segment, indexes: &[store::SegmentIndex]) -> u64 {
    indexes.iter().map(|index| index.disk_bytes).fold(row.disk_bytes, u64::saturating_add)
}
