//! Deletes compacted etcd history locally on each node, concurrently with apply and bypassing the Raft log.
//!
//! A change below the compaction revision is dead if it is a tombstone, or if its key changed again up to that
//! revision. No read, watch, hash or command depends on dead rows, so each node deletes them at its own pace.
//!
//! The sweeper reads a page of changes, each of which names the one that it has made dead. Then it deletes the dead
//! changes, long runs of them as ranges, and with each its row in `VERSIONS`.
//!
//! A crash or a Raft snapshot may interrupt this after any batch, and a new sweeper restarts at the first revision.
//! That is safe because the oldest changes go first: no put outlives its tombstone, or the change that names it.

use std::collections::VecDeque;
use std::io;
use std::ops::ControlFlow;

use roost_machine::kv::{Batch, Read, Space};
use roost_machine::machine::RowSweeper;

use super::history::read_page;
use super::rows::{Revision, key_space, version_key};
use super::versions::{Previous, is_tombstone, previous, scan_index};
use crate::pb::store::ChangeHead;
use crate::state::Rules;

/// A sweeper's batch sizes. They may differ between nodes.
#[derive(Clone, Copy, Debug)]
pub struct SweepSizes {
    /// Rows that one step reads or deletes. Apply may have to wait while the step's batch is written.
    pub step_rows: usize,
    /// The memory limit of a page. Runs are found only within one.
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
        // Watchers may still request the changes at this position and after it.
        let cutoff = Revision::new(self.sweeping, 0);
        let chunk = read_page(view, self.from, self.sweeping, self.sizes.step_rows)?;
        // The first sweep meets changes whose predecessors an earlier sweeper has deleted.
        let may_be_deleted = self.swept == 0;
        for (rev, change) in chunk.changes {
            self.page.add(view, rev, &change, may_be_deleted)?;
        }
        self.from = chunk.next.unwrap_or(cutoff);
        if chunk.next.is_none() {
            self.swept = self.sweeping;
        }
        if chunk.next.is_none() || self.page.bytes >= self.sizes.page_bytes {
            self.dead = std::mem::take(&mut self.page).into_dead(cutoff);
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
        if !self.dead.changes.is_empty() {
            return Ok(Some(self.dead.next_batch(self.sizes)));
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

/// Consecutive changes, and what they have made dead.
#[derive(Default)]
struct Page {
    changes: Vec<Change>,
    /// The dead changes that are before the page, or already deleted from `REVISIONS`.
    dead_elsewhere: Vec<Revision>,
    /// The keys in `VERSIONS` of all dead changes that are indexed.
    dead_versions: Vec<(Revision, Vec<u8>)>,
    bytes: usize,
}

struct Change {
    rev: Revision,
    is_dead: bool,
}

impl Page {
    fn add(&mut self, view: &dyn Read, rev: Revision, change: &ChangeHead, may_be_deleted: bool) -> io::Result<()> {
        self.changes.push(Change { rev, is_dead: false });
        self.bytes += size_of::<Change>();
        match previous(change) {
            Previous::None => {}
            Previous::Linked { rev: dead, is_indexed } => {
                if !may_be_deleted || self.is_stored(view, dead)? {
                    self.mark_dead(dead, is_indexed.then_some(change.key.as_slice()));
                }
            }
            // A sweeper of an earlier release may have left several, which `REVISIONS` no longer has.
            Previous::InIndex => scan_index(view, &change.key, Revision::default()..rev, true, &mut |dead, _| {
                let is_in_page = self.mark_dead(dead, Some(&change.key));
                Ok(if is_in_page || !may_be_deleted { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
            })?,
        }
        if is_tombstone(change.version) {
            self.mark_dead(rev, Some(&change.key));
        }
        Ok(())
    }

    fn position(&self, rev: Revision) -> Option<usize> {
        self.changes.binary_search_by_key(&rev, |change| change.rev).ok()
    }

    fn is_stored(&self, view: &dyn Read, rev: Revision) -> io::Result<bool> {
        if self.changes.first().is_some_and(|first| first.rev <= rev) {
            return Ok(self.position(rev).is_some());
        }
        Ok(view.get(Space::REVISIONS, &rev.key())?.is_some())
    }

    /// Takes the change's key if it is indexed. Returns whether the change is in this page.
    fn mark_dead(&mut self, rev: Revision, indexed_key: Option<&[u8]>) -> bool {
        if let Some(key) = indexed_key {
            self.dead_versions.push((rev, version_key(key, rev)));
            self.bytes += size_of::<(Revision, Vec<u8>)>() + size_of::<Revision>() + key.len();
        }
        let position = self.position(rev);
        match position {
            Some(position) => self.changes[position].is_dead = true,
            None => {
                self.dead_elsewhere.push(rev);
                self.bytes += size_of::<Revision>();
            }
        }
        position.is_some()
    }

    fn into_dead(self, cutoff: Revision) -> DeadRows {
        let Page { changes, dead_elsewhere, mut dead_versions, .. } = self;
        let runs = changes.chunk_by(|prev, next| prev.is_dead && next.is_dead).filter(|run| run[0].is_dead);
        let in_page = runs.flat_map(|run| run.iter().enumerate().map(|(nth, change)| (change.rev, nth > 0)));
        let all = dead_elsewhere.into_iter().map(|rev| (rev, false)).chain(in_page);
        let mut changes: Vec<(Revision, bool)> = all.filter(|(rev, _)| *rev < cutoff).collect();
        changes.sort();
        dead_versions.sort_unstable();
        DeadRows { changes: changes.into(), versions: dead_versions.into() }
    }
}

/// What remains to be deleted, sorted by revision.
#[derive(Default)]
struct DeadRows {
    /// Each change, and whether only dead ones lie between it and the one before.
    changes: VecDeque<(Revision, bool)>,
    versions: VecDeque<(Revision, Vec<u8>)>,
}

impl DeadRows {
    fn next_batch(&mut self, sizes: SweepSizes) -> Batch {
        let mut batch = Batch::default();
        while batch.ops.len() + batch.range_deletes.len() < sizes.step_rows && !self.changes.is_empty() {
            match self.take_run(&mut batch, sizes.step_rows).as_slice() {
                run @ [first, .., last] if run.len() >= sizes.min_run_rows => {
                    batch.delete_range(Space::REVISIONS, first.key(), last.next().key());
                }
                run => batch.ops.extend(run.iter().map(|rev| (Space::REVISIONS, rev.key().to_vec(), None))),
            }
        }
        batch
    }

    /// Takes consecutive changes, and deletes their rows in `VERSIONS`, until the batch has `rows_max` rows.
    fn take_run(&mut self, batch: &mut Batch, rows_max: usize) -> Vec<Revision> {
        let mut run = Vec::new();
        while let Some((rev, _)) = self.changes.pop_front_if(|(_, follows)| run.is_empty() || *follows) {
            run.push(rev);
            while let Some((_, key)) = self.versions.pop_front_if(|(indexed, _)| *indexed <= rev) {
                batch.delete(Space::VERSIONS, key);
            }
            if batch.ops.len() >= rows_max {
                break;
            }
        }
        run
    }
}
