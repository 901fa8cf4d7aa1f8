//! Finds the segment, index and vchannel records that GC can discard.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use roost_raft::kv::Read;
use roost_state_machine::pb::store;
use roost_state_machine::state::View;
use roost_state_machine::state::data::garbage::GarbageView;

use crate::recovery::recovery_info;

const PAGE_SIZE: usize = 1024;

/// Records that no other record needs.
#[derive(Default)]
pub(super) struct UnusedRecords {
    /// Ordered so that compaction inputs precede their outputs.
    pub segments: Vec<store::Segment>,
    pub indexes: Vec<store::SegmentIndex>,
    pub vchannels: Vec<String>,
}

impl UnusedRecords {
    pub(super) fn find(read: &dyn Read, drop_tolerance_ms: u64) -> io::Result<Self> {
        let garbage = GarbageView::new(read);
        let mut unused = UnusedRecords { vchannels: garbage.unused_channels()?, ..UnusedRecords::default() };
        let mut unused_ids = BTreeSet::new();
        let mut after = None;
        loop {
            let (rows, last) = garbage.unused_segments(after, PAGE_SIZE, drop_tolerance_ms, &mut unused_ids)?;
            unused.segments.extend(rows);
            if last.is_none() {
                break;
            }
            after = last;
        }
        let mut after = None;
        loop {
            let (rows, last) = garbage.unused_indexes(after, PAGE_SIZE)?;
            unused.indexes.extend(rows);
            if last.is_none() {
                return Ok(unused);
            }
            after = last;
        }
    }

    /// Filters out the records that queries need, and those of paused collections. `loaded` holds the segments in use
    /// on query nodes. A dry run ignores pauses, so that operators see what will be deleted once they end.
    pub(super) fn without_needed(mut self, read: &dyn Read, loaded: &BTreeSet<i64>, dry: bool) -> io::Result<Self> {
        let garbage = GarbageView::new(read);
        let collections = self.segments.iter().map(|row| row.collection_id);
        let collections: BTreeSet<i64> = collections.chain(self.indexes.iter().map(|row| row.collection_id)).collect();
        let mut needed = BTreeMap::new();
        let mut paused = BTreeSet::new();
        for id in collections {
            needed.insert(id, needed_by_queries(read, id)?);
            if !dry && garbage.is_paused(id)? {
                paused.insert(id);
            }
        }
        let mut retained = BTreeSet::new();
        self.segments.retain(|row| {
            let is_needed = needed.get(&row.collection_id).is_some_and(|needed| needed.contains(&row.id));
            // A compaction's output is retained as long as any of its inputs is.
            let has_input = row.compaction_from.iter().any(|input| retained.contains(input));
            let is_retained = is_needed || has_input || loaded.contains(&row.id) || paused.contains(&row.collection_id);
            if is_retained {
                retained.insert(row.id);
            }
            !is_retained
        });
        // The indexes of a discarded segment are deleted together with it.
        let discarded: BTreeSet<i64> = self.segments.iter().map(|row| row.id).collect();
        self.indexes.retain(|row| !discarded.contains(&row.segment_id) && !paused.contains(&row.collection_id));
        Ok(self)
    }
}

/// Returns the segments that query nodes would have to load now, including compaction inputs whose outputs are not
/// indexed yet. Empty if the collection cannot be loaded.
fn needed_by_queries(read: &dyn Read, collection_id: i64) -> io::Result<BTreeSet<i64>> {
    if !GarbageView::new(read).is_loadable(collection_id)? {
        return Ok(BTreeSet::new());
    }
    let channels = recovery_info(&View::new(read), collection_id, &[])?.channels.into_iter();
    Ok(channels.flat_map(|channel| channel.flushed_segment_ids).collect())
}
