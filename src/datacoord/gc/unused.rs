//! Finds records that can be discarded.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use roost_core::pb::store;
use roost_core::state::View;
use roost_core::state::garbage::GarbageView;
use roost_raft::kv::Read;

use crate::recovery::recovery;

/// Records that are read at once.
const PAGE: usize = 1024;

/// Records that no other record needs.
#[derive(Default)]
pub(super) struct Unused {
    /// Inputs of compactions before their results.
    pub segments: Vec<store::Segment>,
    pub indexes: Vec<store::SegmentIndex>,
    pub vchannels: Vec<String>,
}

impl Unused {
    pub(super) fn find(read: &dyn Read, drop_tolerance_ms: u64) -> io::Result<Self> {
        let garbage = GarbageView::new(read);
        let mut found = Unused { vchannels: garbage.unused_channels()?, ..Unused::default() };
        let (mut gone, mut after) = (BTreeSet::new(), None);
        loop {
            let (rows, last) = garbage.unused_segments(after, PAGE, drop_tolerance_ms, &mut gone)?;
            found.segments.extend(rows);
            if last.is_none() {
                break;
            }
            after = last;
        }
        let mut after = None;
        loop {
            let (rows, last) = garbage.unused_indexes(after, PAGE)?;
            found.indexes.extend(rows);
            if last.is_none() {
                return Ok(found);
            }
            after = last;
        }
    }

    /// Removes the records that queries need, and those of paused collections. `loaded` contains the segments that
    /// query nodes use. A dry run ignores pauses, because an operator must see what is deleted after them.
    pub(super) fn without_needed(mut self, read: &dyn Read, loaded: &BTreeSet<i64>, dry: bool) -> io::Result<Self> {
        let garbage = GarbageView::new(read);
        let collections = self.segments.iter().map(|row| row.collection_id);
        let collections: BTreeSet<i64> = collections.chain(self.indexes.iter().map(|row| row.collection_id)).collect();
        let (mut needed, mut paused) = (BTreeMap::new(), BTreeSet::new());
        for id in collections {
            needed.insert(id, of_queries(read, id)?);
            if !dry && garbage.is_paused(id)? {
                paused.insert(id);
            }
        }
        let mut kept = BTreeSet::new();
        self.segments.retain(|row| {
            let is_needed = needed.get(&row.collection_id).is_some_and(|needed| needed.contains(&row.id));
            // A result is kept as long as its inputs.
            let has_input = row.compaction_from.iter().any(|input| kept.contains(input));
            let keeps = is_needed || has_input || loaded.contains(&row.id) || paused.contains(&row.collection_id);
            if keeps {
                kept.insert(row.id);
            }
            !keeps
        });
        // Indexes leave together with their segment.
        let leaving: BTreeSet<i64> = self.segments.iter().map(|row| row.id).collect();
        self.indexes.retain(|row| !leaving.contains(&row.segment_id) && !paused.contains(&row.collection_id));
        Ok(self)
    }
}

/// Returns the segments that query nodes must load now. Among them are inputs of compactions whose results have no
/// indexes yet. A collection that cannot be loaded needs no such inputs.
fn of_queries(read: &dyn Read, collection_id: i64) -> io::Result<BTreeSet<i64>> {
    if !GarbageView::new(read).is_loadable(collection_id)? {
        return Ok(BTreeSet::new());
    }
    let channels = recovery(&View::new(read), collection_id, &[])?.channels.into_iter();
    Ok(channels.flat_map(|channel| channel.flushed_segment_ids).collect())
}
