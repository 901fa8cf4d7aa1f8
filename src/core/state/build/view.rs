//! Queries about works and the indexes of segments, for services.

use std::io;

use roost_raft::kv::Read;

use super::covered::Covered;
use super::{exclude, queue};
use crate::pb::store;
use crate::state::tables::{
    COMPACTIONS, FLUSHED_TOTALS, INDEX_STARTS, INDEX_TOTALS, SEGMENT_INDEXES, WORK_QUEUE, WORKS,
};

/// Maximum number of indexes per segment, including some of dropped indexes.
const MAX_SEGMENT_INDEXES: usize = 65_536;

/// Queries over the tables of works and segment indexes.
#[derive(Clone, Copy)]
pub struct BuildView<'a> {
    read: &'a dyn Read,
}

impl<'a> BuildView<'a> {
    pub(in crate::state) fn new(read: &'a dyn Read) -> Self {
        BuildView { read }
    }

    /// Returns up to `limit` works in queue order as place and id, after the pair `after`. The works that nodes have
    /// come first ([`super::GIVEN`]).
    pub fn queue(&self, after: Option<(u8, i64)>, limit: usize) -> io::Result<Vec<(u8, i64)>> {
        let page = WORK_QUEUE.page(self.read, &(), after.as_ref(), limit)?;
        Ok(page.into_iter().map(|(key, _)| key).collect())
    }

    pub fn work(&self, id: i64) -> io::Result<Option<store::Work>> {
        WORKS.get(self.read, &id)
    }

    /// Returns the segments that a work reads, or `None` if the work is no longer needed.
    pub fn wanted(&self, work: &store::Work) -> io::Result<Option<Vec<store::Segment>>> {
        queue::wanted(self.read, work)
    }

    /// Whether a queued work must wait until another one has ended.
    pub fn is_held(&self, work: &store::Work) -> io::Result<bool> {
        exclude::holds(self.read, work)
    }

    /// Whether a sort or a compaction will replace the segment.
    pub fn is_compacting(&self, segment_id: i64) -> io::Result<bool> {
        exclude::is_compacting(self.read, segment_id)
    }

    /// Returns the waiting and running compactions of a vchannel. Sorts are not included.
    pub fn compactions_of_channel(&self, vchannel: &str) -> io::Result<Vec<store::Work>> {
        exclude::of_channel(self.read, vchannel)
    }

    /// Returns a compaction that a user requested.
    pub fn compaction(&self, id: i64) -> io::Result<Option<store::Compaction>> {
        COMPACTIONS.get(self.read, &id)
    }

    /// Returns up to `limit` new indexes, as collection and index, with unchecked older segments.
    pub fn starts(&self, limit: usize) -> io::Result<Vec<(i64, i64)>> {
        let page = INDEX_STARTS.page(self.read, &(), None, limit)?;
        Ok(page.into_iter().map(|(key, _)| key).collect())
    }

    /// Returns the rows of a segment's indexes, including dropped indexes.
    pub fn indexes(&self, segment_id: i64) -> io::Result<Vec<store::SegmentIndex>> {
        indexes_of(self.read, segment_id)
    }

    /// Returns the totals of a collection's flushed segments.
    pub fn flushed_totals(&self, collection_id: i64) -> io::Result<store::FlushedTotals> {
        FLUSHED_TOTALS.get_or_default(self.read, &collection_id)
    }

    /// Returns the progress of an index.
    pub fn index_totals(&self, collection_id: i64, index_id: i64) -> io::Result<store::IndexTotals> {
        INDEX_TOTALS.get_or_default(self.read, &(collection_id, index_id))
    }

    pub fn index(&self, segment_id: i64, index_id: i64) -> io::Result<Option<store::SegmentIndex>> {
        SEGMENT_INDEXES.get(self.read, &(segment_id, index_id))
    }

    /// Returns a check of which segments of a collection queries can use.
    pub fn covered(&self, collection_id: i64) -> io::Result<Covered<'a>> {
        Covered::of(self.read, collection_id)
    }
}

pub(super) fn indexes_of(read: &dyn Read, segment_id: i64) -> io::Result<Vec<store::SegmentIndex>> {
    let page = SEGMENT_INDEXES.page(read, &segment_id, None, MAX_SEGMENT_INDEXES)?;
    Ok(page.into_iter().map(|(_, row)| row).collect())
}
