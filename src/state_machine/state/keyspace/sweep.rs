//! Deletes compacted history on one node, without the log and beside apply.
//!
//! A change below the compaction is dead if its key has a later change up to the compaction, or if it is a deletion.
//! No read, watch, hash or command depends on dead rows, so each node deletes them at its own pace.
//!
//! The sweeper takes the changes in pages, each in three stages:
//!
//! 1. It reads the page from `REVISIONS`, and notes the last change of each key.
//! 2. It deletes long runs of overwritten puts from `REVISIONS`, each as one range.
//! 3. It passes through `VERSIONS` once, and deletes what precedes each key's last change. The rows of `REVISIONS` that
//!    no run has covered go in the same batch.
//!
//! A crash or a snapshot may cut this after any batch, and a new sweeper begins at the first revision. Two rules make
//! that safe. A key's versions go oldest first, so that no put outlives the deletion that hides it. And no run contains
//! a deletion or a key's last change, so that a row of `REVISIONS` still leads to every dead row of `VERSIONS`.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::{Bound, ControlFlow, Range};

use roost_raft::kv::{Batch, KeyRange, Read, Space};
use roost_raft::machine::Sweeper;

use super::history::{SWEPT_SINCE, changes_of, is_creation, is_deletion};
use super::rows::{PASSED_ROWS, Revision, key_space, split_version, version_key, versions_of};
use crate::pb::etcd::kv;

/// The memory that a page takes for each change, and for each key in addition to its bytes.
const CHANGE_BYTES: usize = 24;
const KEY_BYTES: usize = 128;

/// How a sweeper divides its work. Nodes may differ in this.
#[derive(Clone, Copy, Debug)]
pub struct SweepSizes {
    /// Rows that one step reads. Apply may have to wait while the step's batch is written.
    pub step_rows: usize,
    /// The memory of a page. Each page costs a pass through the versions of its keys.
    pub page_bytes: usize,
    /// The shortest run that is deleted as a range. Many ranges slow RocksDB's reads down.
    pub run_rows: usize,
}

impl Default for SweepSizes {
    fn default() -> Self {
        SweepSizes { step_rows: 1024, page_bytes: 32 << 20, run_rows: 64 }
    }
}

/// Finds the dead rows of the history.
#[derive(Default)]
pub struct HistorySweeper {
    sizes: SweepSizes,
    /// The first change that no page has taken.
    from: Revision,
    /// The compaction whose changes are being taken. A later one waits for it.
    sweeping: i64,
    /// The last compaction whose changes were all taken.
    swept: i64,
    page: Page,
    dead: Dead,
}

impl HistorySweeper {
    pub fn new(sizes: SweepSizes) -> Self {
        HistorySweeper { sizes, ..HistorySweeper::default() }
    }

    /// Adds changes to the page. A complete page becomes the rows to delete.
    fn read_changes(&mut self, view: &dyn Read) -> io::Result<()> {
        let compacted = self.sweeping;
        let read = changes_of(view, self.from, compacted, self.sizes.step_rows)?;
        read.changes.into_iter().for_each(|(at, change)| self.page.add(at, change));
        match read.next {
            Some(next) => self.from = next,
            None => {
                // Watchers may still request the changes of that revision. The next compaction takes them again.
                self.from = Revision::new(compacted, 0);
                self.swept = compacted;
            }
        }
        if read.next.is_none() || self.page.bytes >= self.sizes.page_bytes {
            self.dead = std::mem::take(&mut self.page).into_dead(compacted, self.sizes.run_rows);
        }
        Ok(())
    }
}

impl Sweeper for HistorySweeper {
    fn step(&mut self, view: &dyn Read, apply_version: u32) -> io::Result<Option<Batch>> {
        if apply_version < SWEPT_SINCE {
            return Ok(None);
        }
        if self.dead.deleted_runs < self.dead.runs.len() {
            return Ok(Some(self.dead.delete_runs(self.sizes)));
        }
        if !self.dead.versions.is_empty() {
            return self.dead.delete_versions(view, self.sizes).map(Some);
        }
        if self.sweeping == self.swept {
            self.sweeping = key_space(view)?.compacted;
        }
        if self.sweeping == self.swept {
            return Ok(None);
        }
        self.read_changes(view)?;
        Ok(Some(Batch::default()))
    }
}

/// Consecutive changes, without their values.
#[derive(Default)]
struct Page {
    changes: Vec<Change>,
    keys: BTreeMap<Vec<u8>, LastChange>,
    bytes: usize,
}

struct Change {
    at: Revision,
    /// It is a put, and the page has a later change of its key.
    is_overwritten: bool,
}

struct LastChange {
    /// Its place in the page.
    place: usize,
    is_deletion: bool,
    /// False if the key's only change in the page has created it. Most such keys never need a look at their versions.
    has_past: bool,
}

impl Page {
    fn add(&mut self, at: Revision, change: kv::KeyValue) {
        let last = LastChange {
            place: self.changes.len(),
            is_deletion: is_deletion(&change),
            has_past: !is_creation(&change),
        };
        self.changes.push(Change { at, is_overwritten: false });
        self.bytes += CHANGE_BYTES;
        let Some(before) = self.keys.get_mut(&change.key) else {
            self.bytes += KEY_BYTES + 2 * change.key.len();
            self.keys.insert(change.key, last);
            return;
        };
        self.changes[before.place].is_overwritten = !before.is_deletion;
        *before = LastChange { has_past: true, ..last };
    }

    fn into_dead(self, compacted: i64, run_rows: usize) -> Dead {
        let Page { changes, keys, .. } = self;
        let kept = Revision::new(compacted, 0);
        let fits_run = |change: &Change| change.is_overwritten && change.at < kept;
        let runs = changes.chunk_by(|one, next| fits_run(one) && fits_run(next)).filter_map(|run| {
            let (first, last) = (run.first()?, run.last()?);
            (run.len() >= run_rows && fits_run(first)).then(|| first.at..last.at.next())
        });
        let versions = keys.into_iter().filter(|(_, last)| last.has_past).map(|(key, last)| {
            let at = changes[last.place].at;
            let end = if last.is_deletion { at.next() } else { at };
            versions_of(&key)..version_key(&key, end.min(kept))
        });
        Dead { runs: runs.collect(), deleted_runs: 0, versions: versions.collect() }
    }
}

/// The rows that the changes of a page have made dead, in the order of each space.
#[derive(Default)]
struct Dead {
    /// Ranges of `REVISIONS`.
    runs: Vec<Range<Revision>>,
    deleted_runs: usize,
    /// Ranges of `VERSIONS` that are not deleted yet, one for each key.
    versions: VecDeque<Range<Vec<u8>>>,
}

impl Dead {
    fn delete_runs(&mut self, sizes: SweepSizes) -> Batch {
        let mut batch = Batch::default();
        for run in self.runs.iter().skip(self.deleted_runs).take(sizes.step_rows) {
            batch.clear(Space::REVISIONS, run.start.key(), run.end.key());
        }
        self.deleted_runs += batch.cleared.len();
        batch
    }

    fn is_in_run(&self, at: Revision) -> bool {
        let place = self.runs.partition_point(|run| run.end <= at);
        self.runs.get(place).is_some_and(|run| run.contains(&at))
    }

    fn delete_versions(&mut self, view: &dyn Read, sizes: SweepSizes) -> io::Result<Batch> {
        let (mut rows, mut budget) = (Vec::new(), sizes.step_rows);
        while budget > 0 && !self.versions.is_empty() {
            self.take_versions(view, &mut budget, &mut rows)?;
        }
        let rows = rows.iter().map(|row| split_version(row)).collect::<io::Result<Vec<_>>>()?;
        let mut batch = Batch::default();
        for of_key in rows.chunk_by(|(one, _), (next, _)| one == next) {
            let (Some(&(escaped, first)), Some(&(_, last))) = (of_key.first(), of_key.last()) else { continue };
            let row = |at: Revision| [escaped, &at.key()].concat();
            if of_key.len() >= sizes.run_rows {
                batch.clear(Space::VERSIONS, row(first), row(last.next()));
            } else {
                of_key.iter().for_each(|(_, at)| batch.delete(Space::VERSIONS, row(*at)));
            }
        }
        for (_, at) in rows.iter().filter(|(_, at)| !self.is_in_run(*at)) {
            batch.delete(Space::REVISIONS, at.key());
        }
        Ok(batch)
    }

    /// Moves the keys of dead rows to `rows`, with one seek. Stops where another seek is cheaper than reading on.
    fn take_versions(&mut self, view: &dyn Read, budget: &mut usize, rows: &mut Vec<Vec<u8>>) -> io::Result<()> {
        let Some(from) = self.versions.front().map(|first| first.start.clone()) else { return Ok(()) };
        let (mut passed, mut is_cut) = (0, false);
        let range = KeyRange { from: Bound::Included(&from), to: Bound::Unbounded };
        view.scan(Space::VERSIONS, range, false, &mut |row, _| {
            while self.versions.front().is_some_and(|dead| dead.end.as_slice() <= row) {
                self.versions.pop_front();
            }
            let Some(dead) = self.versions.front_mut() else { return Ok(ControlFlow::Break(())) };
            if row < dead.start.as_slice() {
                passed += 1;
            } else {
                passed = 0;
                rows.push(row.to_vec());
                dead.start = [row, &[0]].concat();
            }
            *budget -= 1;
            is_cut = passed > PASSED_ROWS || *budget == 0;
            Ok(if is_cut { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
        if !is_cut {
            self.versions.clear();
        }
        Ok(())
    }
}
