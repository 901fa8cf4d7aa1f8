//! Accounts for the files of dropped segments and indexes: their size, when they may be deleted, and what blocks that.

use std::collections::BTreeMap;
use std::io;

use roost_config::ObjectStoreConfig;
use roost_state_machine::limits::LIST_PAGE_SIZE;
use roost_state_machine::state::View;
use roost_state_machine::state::cluster::backup::BackupPins;
use roost_state_machine::state::data::collection_snapshot::SnapshotView;

use crate::gc::LOAD_GRACE_MS;

/// The deletion stage of a segment or index record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    /// Garbage collection has claimed the record. Its files are deleted after a grace period for query nodes' loads.
    Discarded { at_ms: u64 },
    /// A dropped index, which the next garbage collection run discards.
    Unused { seen_ms: u64 },
    /// A dropped segment, which is retained for its collection's window.
    Dropped { at_ms: u64 },
}

/// The garbage of one collection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GarbageUsage {
    pub bytes: u64,
    /// The part of `bytes` in dropped segments, which restores to a moment and undrops read.
    pub history_bytes: u64,
    pub segments: u64,
    /// The stage of the record that will be deleted first, and the segment or build id in its file names.
    earliest: Option<(Stage, i64)>,
}

impl GarbageUsage {
    pub(super) fn add(&mut self, stage: Stage, id: i64, segments: u64, bytes: u64) {
        let history_bytes = if matches!(stage, Stage::Dropped { .. }) { bytes } else { 0 };
        *self = self.merge(GarbageUsage { bytes, history_bytes, segments, earliest: Some((stage, id)) });
    }

    pub fn merge(self, other: GarbageUsage) -> GarbageUsage {
        GarbageUsage {
            bytes: self.bytes.saturating_add(other.bytes),
            history_bytes: self.history_bytes.saturating_add(other.history_bytes),
            segments: self.segments.saturating_add(other.segments),
            earliest: self.earliest.into_iter().chain(other.earliest).min(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.earliest.is_none()
    }

    /// Returns the earliest time at which a run may delete the first record.
    pub fn due_ms(&self, window_ms: u64) -> Option<u64> {
        Some(match self.earliest?.0 {
            Stage::Discarded { at_ms } => at_ms.saturating_add(LOAD_GRACE_MS.min(window_ms)),
            Stage::Unused { seen_ms } => seen_ms,
            Stage::Dropped { at_ms } => at_ms.saturating_add(window_ms),
        })
    }
}

/// Returns the indexes whose files are being deleted, by collection.
pub fn discarded_indexes(view: &View<'_>) -> io::Result<BTreeMap<i64, GarbageUsage>> {
    let mut usage = BTreeMap::<i64, GarbageUsage>::new();
    let mut after = None;
    loop {
        let page = view.garbage().discarded_indexes(after, LIST_PAGE_SIZE)?;
        for row in &page {
            let Some(index) = &row.index else { continue };
            after = Some((index.segment_id, index.index_id));
            if SnapshotView::new(view.as_ref()).is_referenced(index.build_id)? {
                continue;
            }
            let stage = Stage::Discarded { at_ms: row.at_ms };
            usage.entry(index.collection_id).or_default().add(stage, index.build_id, 0, index.disk_bytes);
        }
        if page.len() < LIST_PAGE_SIZE {
            return Ok(usage);
        }
    }
}

/// The conditions that block the deletion of garbage that is already due.
pub struct GcBlockers {
    /// The blocker that applies to all collections, if any.
    global: Option<String>,
    /// The collections whose garbage collection is paused; 0 means all.
    paused: Vec<i64>,
    pins: BackupPins,
}

impl GcBlockers {
    pub fn read(view: &View<'_>, settings: &ObjectStoreConfig) -> io::Result<Self> {
        let hold_reason = view.garbage().status()?.held;
        let hold = (!hold_reason.is_empty())
            .then(|| format!("`roostctl gc release`: deletions are held back because {hold_reason}"));
        let disabled = || "`roostctl gc run`: regular runs are disabled".to_owned();
        Ok(GcBlockers {
            global: hold.or_else(|| (!settings.gc_enabled).then(disabled)),
            paused: view.garbage().pauses()?.into_iter().map(|pause| pause.collection_id).collect(),
            pins: BackupPins::read(view.as_ref())?,
        })
    }

    /// Returns what blocks the deletion of the collection's earliest garbage, if anything.
    pub fn blocker_for(&self, collection_id: i64, garbage: &GarbageUsage) -> Option<String> {
        let (stage, id) = garbage.earliest?;
        if self.paused.iter().any(|paused| [0, collection_id].contains(paused)) {
            return Some("the end of a pause: see `roostctl gc list`".to_owned());
        }
        let discarded_ms = if let Stage::Discarded { at_ms } = stage { at_ms } else { u64::MAX };
        let backup = || "the removal of a backup that references the files: see `roostctl backup list`".to_owned();
        self.global.clone().or_else(|| self.pins.pins_record(id, discarded_ms).then(backup))
    }
}
