//! The files of dropped segments and indexes: their size, when they may be deleted, and what keeps them longer.

use std::collections::BTreeMap;
use std::io;

use roost_core::config::ObjectStorage;
use roost_core::limits::LIST_PAGE;
use roost_core::state::View;
use roost_core::state::backup::Pins;
use roost_core::state::collection_snapshot::SnapshotView;

use crate::gc::ORDERS_MS;

/// How far the deletion of a record has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    /// Its files go when query nodes have finished their orders.
    Discarded { at_ms: u64 },
    /// A dropped index is discarded by the next run.
    Unused { seen_ms: u64 },
    /// A dropped segment is kept for the tolerance.
    Dropped { at_ms: u64 },
}

/// The garbage of one collection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Garbage {
    pub bytes: u64,
    pub segments: u64,
    /// The record that is deleted first, and the id in the names of its files.
    first: Option<(Stage, i64)>,
}

impl Garbage {
    pub(super) fn add(&mut self, stage: Stage, id: i64, segments: u64, bytes: u64) {
        *self = self.with(Garbage { bytes, segments, first: Some((stage, id)) });
    }

    pub fn with(self, other: Garbage) -> Garbage {
        Garbage {
            bytes: self.bytes.saturating_add(other.bytes),
            segments: self.segments.saturating_add(other.segments),
            first: self.first.into_iter().chain(other.first).min(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.first.is_none()
    }

    /// Returns from when on a run may take the first record.
    pub fn due_ms(&self, settings: &ObjectStorage) -> Option<u64> {
        let tolerance_ms = settings.gc_drop_tolerance_ms;
        Some(match self.first?.0 {
            Stage::Discarded { at_ms } => at_ms.saturating_add(ORDERS_MS.min(tolerance_ms)),
            Stage::Unused { seen_ms } => seen_ms,
            Stage::Dropped { at_ms } => at_ms.saturating_add(tolerance_ms),
        })
    }
}

/// Returns the indexes whose files are being deleted, by collection.
pub fn discarded_indexes(view: &View<'_>) -> io::Result<BTreeMap<i64, Garbage>> {
    let (mut found, mut after) = (BTreeMap::<i64, Garbage>::new(), None);
    loop {
        let page = view.garbage().discarded_indexes(after, LIST_PAGE)?;
        for row in &page {
            let Some(index) = &row.index else { continue };
            after = Some((index.segment_id, index.index_id));
            if SnapshotView::new(view.as_ref()).holds(index.build_id)? {
                continue;
            }
            let stage = Stage::Discarded { at_ms: row.at_ms };
            found.entry(index.collection_id).or_default().add(stage, index.build_id, 0, index.disk_bytes);
        }
        if page.len() < LIST_PAGE {
            return Ok(found);
        }
    }
}

/// What keeps garbage beyond its time.
pub struct Keepers {
    /// What keeps that of all collections.
    of_all: Option<String>,
    /// The collections with a pause; 0: all.
    paused: Vec<i64>,
    pins: Pins,
}

impl Keepers {
    pub fn read(view: &View<'_>, settings: &ObjectStorage) -> io::Result<Self> {
        let held = view.garbage().status()?.held;
        let hold = (!held.is_empty()).then(|| format!("`roostctl gc release`: deletions are held back because {held}"));
        let disabled = || "`roostctl gc run`: regular runs are disabled".to_owned();
        Ok(Keepers {
            of_all: hold.or_else(|| (!settings.gc_enabled).then(disabled)),
            paused: view.garbage().pauses()?.into_iter().map(|(collection, _, _)| collection).collect(),
            pins: Pins::read(view.as_ref())?,
        })
    }

    /// Returns what the first record of a collection's garbage waits for.
    pub fn of(&self, collection_id: i64, garbage: &Garbage) -> Option<String> {
        let (stage, id) = garbage.first?;
        if self.paused.iter().any(|paused| [0, collection_id].contains(paused)) {
            return Some("the end of a pause: see `roostctl gc list`".to_owned());
        }
        let discarded_ms = if let Stage::Discarded { at_ms } = stage { at_ms } else { u64::MAX };
        let backup = || "the removal of a backup that names the files: see `roostctl backup list`".to_owned();
        self.of_all.clone().or_else(|| self.pins.keeps_record(id, discarded_ms).then(backup))
    }
}
