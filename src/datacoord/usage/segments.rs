//! Counts the segments of one collection in short steps, so that a large collection delays nothing else.

use std::collections::BTreeMap;
use std::io;

use roost_core::pb::common::{SegmentLevel, SegmentState};
use roost_core::pb::store;
use roost_core::state::View;
use roost_core::state::collection_snapshot::SnapshotView;
use roost_core::state::tables::{COLLECTION_SEGMENTS, INDEXES};

use super::garbage::{Garbage, Stage};

/// Segments that one step reads.
const STEP: usize = 128;
/// Nodes report the storage version, so higher ones count as this.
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
pub struct Amount {
    pub segments: u64,
    pub rows: u64,
    pub bytes: u64,
}

impl Amount {
    pub fn add(&mut self, more: Amount) {
        self.segments = self.segments.saturating_add(more.segments);
        self.rows = self.rows.saturating_add(more.rows);
        self.bytes = self.bytes.saturating_add(more.bytes);
    }
}

/// What the records of a collection's segments add up to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SegmentCounts {
    /// Includes dropped segments until they are discarded.
    pub kinds: BTreeMap<SegmentKind, Amount>,
    /// The indexes that are in use.
    pub index_bytes: u64,
    pub garbage: Garbage,
    /// Dropped segments and indexes whose files stay for snapshots. They are no garbage yet.
    pub snapshot_bytes: u64,
}

/// `None` for a collection without snapshots, which saves a read for each record.
type Holds<'a> = Option<SnapshotView<'a>>;

impl SegmentCounts {
    fn add_dropped(&mut self, holds: Holds<'_>, stage: Stage, id: i64, segments: u64, bytes: u64) -> io::Result<()> {
        match holds {
            Some(snapshots) if snapshots.holds(id)? => self.snapshot_bytes = self.snapshot_bytes.saturating_add(bytes),
            _ => self.garbage.add(stage, id, segments, bytes),
        }
        Ok(())
    }

    /// Adds the discarded indexes of a segment that snapshots hold. `discarded_indexes` counts the others.
    fn add_held_indexes(&mut self, view: &View<'_>, holds: Holds<'_>, segment_id: i64) -> io::Result<()> {
        let Some(snapshots) = holds else { return Ok(()) };
        for index in view.garbage().discarded_indexes_of(segment_id)?.into_iter().filter_map(|row| row.index) {
            if snapshots.holds(index.build_id)? {
                self.snapshot_bytes = self.snapshot_bytes.saturating_add(index.disk_bytes);
            }
        }
        Ok(())
    }
}

/// A count in progress. Its steps may read different views, so a change of the collection needs another count.
#[derive(Debug)]
pub struct Counting {
    pub collection_id: i64,
    pub counts: SegmentCounts,
    after: Option<(i64, i64, i64)>,
    /// The discarded segments come last, so that one that is discarded meanwhile is not missed.
    is_at_discarded: bool,
}

impl Counting {
    pub fn new(collection_id: i64) -> Self {
        Counting { collection_id, counts: SegmentCounts::default(), after: None, is_at_discarded: false }
    }

    /// Returns true when the count is complete.
    pub fn step(&mut self, view: &View<'_>) -> io::Result<bool> {
        let snapshots = SnapshotView::new(view.as_ref());
        let holds = snapshots.has_any(self.collection_id)?.then_some(snapshots);
        if !self.is_at_discarded {
            let page = COLLECTION_SEGMENTS.page(view.as_ref(), &self.collection_id, self.after.as_ref(), STEP)?;
            self.add_segments(view, holds, page.iter().map(|((_, _, id), _)| *id))?;
            self.after = page.get(STEP - 1).map(|(key, _)| *key);
            if self.after.is_some() {
                return Ok(false);
            }
            self.is_at_discarded = true;
        }
        let page = view.garbage().discarded_of(self.collection_id, self.after, STEP)?;
        for (_, _, id) in &page {
            let Some(row) = view.garbage().discarded_segment(*id)? else { continue };
            let bytes = with_indexes(&row.segment.unwrap_or_default(), &row.indexes);
            self.counts.add_dropped(holds, Stage::Discarded { at_ms: row.at_ms }, *id, 1, bytes)?;
            self.counts.add_held_indexes(view, holds, *id)?;
        }
        self.after = page.get(STEP - 1).copied();
        Ok(self.after.is_none())
    }

    fn add_segments(&mut self, view: &View<'_>, holds: Holds<'_>, ids: impl Iterator<Item = i64>) -> io::Result<()> {
        let (collection, counts) = (self.collection_id, &mut self.counts);
        let in_use = INDEXES.keys(view.as_ref(), &(collection, i64::MIN), &(collection, i64::MAX), usize::MAX)?;
        for id in ids {
            let Some(row) = view.segments().get(id)? else { continue };
            let amount = Amount { segments: 1, rows: u64::try_from(row.rows).unwrap_or(0), bytes: row.disk_bytes };
            counts.kinds.entry(kind(&row)).or_default().add(amount);
            let indexes = view.tasks().indexes(id)?;
            counts.add_held_indexes(view, holds, id)?;
            if row.state() == SegmentState::Dropped {
                let stage = Stage::Dropped { at_ms: row.dropped_at_ms };
                counts.add_dropped(holds, stage, id, 1, with_indexes(&row, &indexes))?;
                continue;
            }
            for index in indexes {
                if in_use.contains(&(collection, index.index_id)) {
                    counts.index_bytes = counts.index_bytes.saturating_add(index.disk_bytes);
                } else {
                    let stage = Stage::Unused { seen_ms: view.clock_ms()? };
                    counts.add_dropped(holds, stage, index.build_id, 0, index.disk_bytes)?;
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

fn with_indexes(row: &store::Segment, indexes: &[store::SegmentIndex]) -> u64 {
    indexes.iter().map(|index| index.disk_bytes).fold(row.disk_bytes, u64::saturating_add)
}
