//! Deletes compacted etcd history locally on each node, concurrently with apply and bypassing the Raft log. `REVISIONS`
//! holds the changes in revision order, and `VERSIONS` indexes them by key.
//!
//! A change below the compaction revision is dead if it is a tombstone, or if its key changed again up to that
//! revision. No read, watch, hash or command depends on dead rows, so each node deletes them at its own pace.
//!
//! The sweeper processes the changes in pages, each in three stages:
//!
//! 1. It reads the page from `REVISIONS`, and records the last change of each key.
//! 2. It deletes each long run of overwritten puts from `REVISIONS` with one range deletion.
//! 3. It scans `VERSIONS` once, and deletes the versions before each key's last change. The same batch deletes their
//!    rows in `REVISIONS`, unless a run covered them.
//!
//! A crash or a Raft snapshot may interrupt this after any batch, and a new sweeper restarts at the first revision. Two
//! rules make that safe. A key's versions are deleted oldest first, so no put outlives its tombstone. And no run
//! contains a tombstone or a key's last change, so every dead row of `VERSIONS` is still reachable from `REVISIONS`.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::{Bound, ControlFlow, Range};

use roost_machine::kv::{Batch, KeyRange, Read, Space};
use roost_machine::machine::RowSweeper;

use super::history::{is_creation, is_tombstone, read_page};
use super::rows::{Revision, SEEK_THRESHOLD, key_space, split_version, version_key, version_prefix};
use crate::pb::etcd::kv;
use crate::state::Rules;

/// A page's estimated memory use per change, and per key in addition to the key's bytes.
const CHANGE_OVERHEAD: usize = 24;
const KEY_OVERHEAD: usize = 128;

/// A sweeper's batch sizes. They may differ between nodes.
#[derive(Clone, Copy, Debug)]
pub struct SweepSizes {
    /// Rows that one step reads. Apply may have to wait while the step's batch is written.
    pub step_rows: usize,
    /// The memory limit of a page. Each page costs one scan over the versions of its keys.
    pub page_bytes: usize,
    /// The shortest run that gets a range deletion. Too many range tombstones slow down RocksDB's reads.
    pub min_run_rows: usize,
}

impl Default for SweepSizes {
    fn default() -> Self {
        SweepSizes { step_rows: 1024, page_bytes: 32 << 20, min_run_rows: 64 }
    }
}

/// Finds the dead rows of the history.
#[derive(Default)]
pub struct HistorySweeper {
    sizes: SweepSizes,
    /// The first change that has not been read into a page.
    from: Revision,
    /// The compaction revision being swept. A later compaction waits until this sweep is done.
    sweeping: i64,
    /// The last compaction revision whose changes were all read.
    swept: i64,
    page: Page,
    dead: DeadRows,
}

impl HistorySweeper {
    pub fn new(sizes: SweepSizes) -> Self {
        HistorySweeper { sizes, ..HistorySweeper::default() }
    }

    /// Reads more changes into the page. Once the page is complete, computes the dead rows from it.
    fn read_changes(&mut self, view: &dyn Read) -> io::Result<()> {
        let compacted = self.sweeping;
        let chunk = read_page(view, self.from, compacted, self.sizes.step_rows)?;
        for (rev, change) in chunk.changes {
            self.page.add(rev, change);
        }
        match chunk.next {
            Some(next) => self.from = next,
            None => {
                // Watchers may still request the changes at this revision, so the next sweep reads them again.
                self.from = Revision::new(compacted, 0);
                self.swept = compacted;
            }
        }
        if chunk.next.is_none() || self.page.bytes >= self.sizes.page_bytes {
            self.dead = std::mem::take(&mut self.page).into_dead(compacted, self.sizes.min_run_rows);
        }
        Ok(())
    }
}

impl RowSweeper for HistorySweeper {
    fn step(&mut self, view: &dyn Read, version: u32) -> io::Result<Option<Batch>> {
        // While `ReclaimHistory` commands read the dead rows, all nodes must have the same.
        if !Rules::at(version).sweeps_history_locally() {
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
    rev: Revision,
    /// Whether the change is a put whose key changes again later in the page.
    is_overwritten: bool,
}

struct LastChange {
    /// The index into `Page::changes`.
    index: usize,
    is_tombstone: bool,
    /// False if the key's only change in the page created it. That spares most new keys a scan of their versions.
    has_history: bool,
}

impl Page {
    fn add(&mut self, rev: Revision, change: kv::KeyValue) {
        let last = LastChange {
            index: self.changes.len(),
            is_tombstone: is_tombstone(&change),
            has_history: !is_creation(&change),
        };
        self.changes.push(Change { rev, is_overwritten: false });
        self.bytes += CHANGE_OVERHEAD;
        let Some(prev) = self.keys.get_mut(&change.key) else {
            self.bytes += KEY_OVERHEAD + 2 * change.key.len();
            self.keys.insert(change.key, last);
            return;
        };
        self.changes[prev.index].is_overwritten = !prev.is_tombstone;
        *prev = LastChange { has_history: true, ..last };
    }

    fn into_dead(self, compacted: i64, min_run_rows: usize) -> DeadRows {
        let Page { changes, keys, .. } = self;
        let cutoff = Revision::new(compacted, 0);
        let fits_run = |change: &Change| change.is_overwritten && change.rev < cutoff;
        let runs = changes.chunk_by(|prev, next| fits_run(prev) && fits_run(next)).filter_map(|run| {
            let first = run.first()?;
            let last = run.last()?;
            (run.len() >= min_run_rows && fits_run(first)).then(|| first.rev..last.rev.next())
        });
        let versions = keys.into_iter().filter(|(_, last)| last.has_history).map(|(key, last)| {
            let rev = changes[last.index].rev;
            let end = if last.is_tombstone { rev.next() } else { rev };
            version_prefix(&key)..version_key(&key, end.min(cutoff))
        });
        DeadRows { runs: runs.collect(), deleted_runs: 0, versions: versions.collect() }
    }
}

/// The rows that a page's changes have made dead, sorted in the key order of each space.
#[derive(Default)]
struct DeadRows {
    /// Ranges of `REVISIONS`.
    runs: Vec<Range<Revision>>,
    deleted_runs: usize,
    /// Ranges of `VERSIONS` that are not deleted yet, one for each key.
    versions: VecDeque<Range<Vec<u8>>>,
}

impl DeadRows {
    fn delete_runs(&mut self, sizes: SweepSizes) -> Batch {
        let mut batch = Batch::default();
        for run in self.runs.iter().skip(self.deleted_runs).take(sizes.step_rows) {
            batch.delete_range(Space::REVISIONS, run.start.key(), run.end.key());
        }
        self.deleted_runs += batch.range_deletes.len();
        batch
    }

    fn is_in_run(&self, rev: Revision) -> bool {
        let index = self.runs.partition_point(|run| run.end <= rev);
        self.runs.get(index).is_some_and(|run| run.contains(&rev))
    }

    fn delete_versions(&mut self, view: &dyn Read, sizes: SweepSizes) -> io::Result<Batch> {
        let mut rows = Vec::new();
        let mut budget = sizes.step_rows;
        while budget > 0 && !self.versions.is_empty() {
            self.collect_versions(view, &mut budget, &mut rows)?;
        }
        let rows = rows.iter().map(|row| split_version(row)).collect::<io::Result<Vec<_>>>()?;
        let mut batch = Batch::default();
        for versions in rows.chunk_by(|(prev, _), (next, _)| prev == next) {
            let Some(&(escaped, first)) = versions.first() else { continue };
            let last = versions.last().map_or(first, |(_, rev)| *rev);
            let row = |rev: Revision| [escaped, &rev.key()].concat();
            if versions.len() >= sizes.min_run_rows {
                batch.delete_range(Space::VERSIONS, row(first), row(last.next()));
            } else {
                for (_, rev) in versions {
                    batch.delete(Space::VERSIONS, row(*rev));
                }
            }
        }
        for (_, rev) in rows.iter().filter(|(_, rev)| !self.is_in_run(*rev)) {
            batch.delete(Space::REVISIONS, rev.key());
        }
        Ok(batch)
    }

    /// Collects the keys of dead rows into `rows`, with one seek. Stops where another seek is cheaper than scanning on.
    fn collect_versions(&mut self, view: &dyn Read, budget: &mut usize, rows: &mut Vec<Vec<u8>>) -> io::Result<()> {
        let Some(from) = self.versions.front().map(|first| first.start.clone()) else { return Ok(()) };
        let mut skipped = 0;
        let mut stopped = false;
        let range = KeyRange { from: Bound::Included(&from), to: Bound::Unbounded };
        view.scan(Space::VERSIONS, range, false, &mut |row, _| {
            while self.versions.front().is_some_and(|dead| dead.end.as_slice() <= row) {
                self.versions.pop_front();
            }
            let Some(dead) = self.versions.front_mut() else { return Ok(ControlFlow::Break(())) };
            if row < dead.start.as_slice() {
                skipped += 1;
            } else {
                skipped = 0;
                rows.push(row.to_vec());
                dead.start = [row, &[0]].concat();
            }
            *budget -= 1;
            stopped = skipped > SEEK_THRESHOLD || *budget == 0;
            Ok(if stopped { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
        if !stopped {
            self.versions.clear();
        }
        Ok(())
    }
}
