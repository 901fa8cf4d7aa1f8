//! Queries about dropped collections, for the leader and for operators.

use std::io;

use roost_raft::kv::Read;

use super::{AT_ONCE, DEFINITIONS, DROPPED, DUE, KEPT_INDEXES, KEPT_SEGMENTS};
use crate::pb::common::IndexState;
use crate::pb::store;
use crate::state::import::ImportView;
use crate::state::tables::{COLLECTION_LINES, SUBJECT_BROADCASTS};
use crate::state::task::TaskView;
use crate::state::{clock, wording};

/// Queries over what drops remember.
#[derive(Clone, Copy)]
pub struct UndropView<'a> {
    read: &'a dyn Read,
}

impl<'a> UndropView<'a> {
    pub fn new(read: &'a dyn Read) -> Self {
        UndropView { read }
    }

    pub fn get(&self, collection_id: i64) -> io::Result<Option<store::DroppedCollection>> {
        DROPPED.get(self.read, &collection_id)?.map(|row| self.worded(row)).transpose()
    }

    fn worded(&self, mut row: store::DroppedCollection) -> io::Result<store::DroppedCollection> {
        if !row.failure.is_empty() {
            wording::fill_in(self.read, &DROPPED.key(&row.id), &mut row.failure)?;
        }
        Ok(row)
    }

    pub fn definition(&self, collection_id: i64) -> io::Result<Option<store::Collection>> {
        DEFINITIONS.get(self.read, &collection_id)
    }

    /// Returns up to `limit` collections in any state, after the id `after`.
    pub fn page(&self, after: Option<i64>, limit: usize) -> io::Result<Vec<store::DroppedCollection>> {
        DROPPED.page(self.read, &(), after.as_ref(), limit)?.into_iter().map(|(_, row)| self.worded(row)).collect()
    }

    /// Returns the collections that can be brought back.
    pub fn kept(&self) -> io::Result<Vec<store::DroppedCollection>> {
        let mut kept = Vec::new();
        DROPPED.for_each(self.read, &(), |_, row| {
            kept.extend((row.state() == store::DroppedState::Kept).then_some(row))
        })?;
        Ok(kept)
    }

    /// Whether an undrop has chosen its vchannels, and has not published them yet.
    pub fn is_any_returning(&self) -> io::Result<bool> {
        let mut found = false;
        DROPPED.for_each(self.read, &(), |_, row| found |= row.state() == store::DroppedState::Returning)?;
        Ok(found)
    }

    /// Returns the collections in any state that were dropped under this name.
    pub fn named(&self, database: &str, name: &str) -> io::Result<Vec<store::DroppedCollection>> {
        let mut found = Vec::new();
        DROPPED.for_each(self.read, &(), |_, row| {
            if row.database == database && row.name == name {
                found.push(row);
            }
        })?;
        found.into_iter().map(|row| self.worded(row)).collect()
    }

    /// Returns up to `limit` collections that need the leader's next step.
    pub fn due(&self, drop_tolerance_ms: u64, limit: usize) -> io::Result<Vec<i64>> {
        let until_ms = clock::now_ms(self.read)?.saturating_sub(drop_tolerance_ms);
        let keys = DUE.keys(self.read, &(AT_ONCE, i64::MIN), &(until_ms, i64::MAX), limit)?;
        Ok(keys.into_iter().map(|(_, id)| id).collect())
    }

    /// Returns up to `limit` segments that would come back, after the id `after`.
    pub fn segments(&self, collection_id: i64, after: Option<i64>, limit: usize) -> io::Result<Vec<i64>> {
        let after = after.map(|after| (collection_id, after));
        let page = KEPT_SEGMENTS.page(self.read, &collection_id, after.as_ref(), limit)?;
        Ok(page.into_iter().map(|((_, id), _)| id).collect())
    }

    /// Returns the built indexes that would come back with a segment.
    pub fn indexes_of(&self, segment_id: i64) -> io::Result<Vec<store::SegmentIndex>> {
        let mut kept = Vec::new();
        for built in TaskView::new(self.read).indexes(segment_id)? {
            let key = (built.collection_id, built.index_id);
            if built.state() == IndexState::Finished && KEPT_INDEXES.get(self.read, &key)?.is_some() {
                kept.push(built);
            }
        }
        Ok(kept)
    }

    /// Returns why the drop has not ended. Whatever is left of it would hit the collection after its return.
    pub fn unsettled(&self, collection_id: i64) -> io::Result<Option<&'static str>> {
        if COLLECTION_LINES.get(self.read, &collection_id)?.is_some() {
            return Ok(Some("its records are still being dropped"));
        }
        if !SUBJECT_BROADCASTS.page(self.read, &collection_id, None, 1)?.is_empty() {
            return Ok(Some("the streaming nodes have not acknowledged it"));
        }
        let imports = ImportView::new(self.read);
        for id in imports.open()? {
            if imports.job(id)?.is_some_and(|job| job.collection_id == collection_id) {
                return Ok(Some("a bulk import is still being cancelled"));
            }
        }
        Ok(None)
    }
}
