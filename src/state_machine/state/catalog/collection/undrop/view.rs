//! Queries about dropped collections that are retained for recovery (undrop), for the leader and for operators.

use std::io;

use roost_machine::kv::Read;

use super::{DEFINITIONS, DROPPED, DUE, DUE_NOW, KEPT_INDEXES, KEPT_SEGMENTS};
use crate::pb::common::IndexState;
use crate::pb::store;
use crate::state::closing;
use crate::state::data::import::ImportView;
use crate::state::data::task::TaskView;
use crate::state::engine::tables::{COLLECTION_SUMMARIES, SUBJECT_BROADCASTS};
use crate::state::engine::{clock, wording};

#[derive(Clone, Copy)]
pub struct UndropView<'a> {
    read: &'a dyn Read,
}

impl<'a> UndropView<'a> {
    pub fn new(read: &'a dyn Read) -> Self {
        UndropView { read }
    }

    pub fn get(&self, collection_id: i64) -> io::Result<Option<store::DroppedCollection>> {
        DROPPED.get(self.read, &collection_id)?.map(|row| self.with_details(row)).transpose()
    }

    /// Replaces the error code in `failure` with the message, which is stored separately. Also counts the segments of a
    /// closing collection, which are not dropped yet.
    fn with_details(&self, mut row: store::DroppedCollection) -> io::Result<store::DroppedCollection> {
        if closing::is_closing(self.read, row.id)? {
            let totals = TaskView::new(self.read).flushed_totals(row.id)?;
            row.segments = totals.segments;
            row.rows = totals.rows;
        }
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
        DROPPED
            .page(self.read, &(), after.as_ref(), limit)?
            .into_iter()
            .map(|(_, row)| self.with_details(row))
            .collect()
    }

    /// Returns the collections that can be undropped.
    pub fn restorable(&self) -> io::Result<Vec<store::DroppedCollection>> {
        let mut rows = Vec::new();
        DROPPED.for_each(self.read, &(), |_, row| {
            rows.extend((row.state() == store::DroppedState::Kept).then_some(row))
        })?;
        Ok(rows)
    }

    /// Whether an undrop has chosen its vchannels, and has not published them yet.
    pub fn has_running_undrop(&self) -> io::Result<bool> {
        let mut found = false;
        DROPPED.for_each(self.read, &(), |_, row| found |= row.state() == store::DroppedState::Returning)?;
        Ok(found)
    }

    /// Returns the collections in any state that were dropped under this name.
    pub fn find_by_name(&self, database: &str, name: &str) -> io::Result<Vec<store::DroppedCollection>> {
        let mut rows = Vec::new();
        DROPPED.for_each(self.read, &(), |_, row| {
            if row.database == database && row.name == name {
                rows.push(row);
            }
        })?;
        rows.into_iter().map(|row| self.with_details(row)).collect()
    }

    /// Returns up to `limit` collections that need the leader's next step.
    pub fn due(&self, drop_tolerance_ms: u64, limit: usize) -> io::Result<Vec<i64>> {
        let until_ms = clock::now_ms(self.read)?.saturating_sub(drop_tolerance_ms);
        let keys = DUE.keys(self.read, &(DUE_NOW, i64::MIN), &(until_ms, i64::MAX), limit)?;
        Ok(keys.into_iter().map(|(_, id)| id).collect())
    }

    /// Returns up to `limit` ids of the segments that an undrop would restore, starting after `after`.
    pub fn segments(&self, collection_id: i64, after: Option<i64>, limit: usize) -> io::Result<Vec<i64>> {
        let after = after.map(|after| (collection_id, after));
        let page = KEPT_SEGMENTS.page(self.read, &collection_id, after.as_ref(), limit)?;
        Ok(page.into_iter().map(|((_, id), _)| id).collect())
    }

    /// Returns the finished indexes that an undrop would restore with a segment.
    pub fn segment_indexes(&self, segment_id: i64) -> io::Result<Vec<store::SegmentIndex>> {
        let mut indexes = Vec::new();
        for index in TaskView::new(self.read).indexes(segment_id)? {
            let key = (index.collection_id, index.index_id);
            if index.state() == IndexState::Finished && KEPT_INDEXES.get(self.read, &key)?.is_some() {
                indexes.push(index);
            }
        }
        Ok(indexes)
    }

    /// Returns why the drop is still unfinished, if it is. Its remaining work would damage an undropped collection.
    pub fn pending_drop_reason(&self, collection_id: i64) -> io::Result<Option<&'static str>> {
        if closing::is_closing(self.read, collection_id)? {
            return Ok(Some("the streaming nodes have not saved its last writes"));
        }
        if COLLECTION_SUMMARIES.get(self.read, &collection_id)?.is_some() {
            return Ok(Some("its records are still being dropped"));
        }
        if !SUBJECT_BROADCASTS.page(self.read, &collection_id, None, 1)?.is_empty() {
            return Ok(Some("the streaming nodes have not acknowledged it"));
        }
        let imports = ImportView::new(self.read);
        for id in imports.open_job_ids()? {
            if imports.job(id)?.is_some_and(|job| job.collection_id == collection_id) {
                return Ok(Some("a bulk import is still being cancelled"));
            }
        }
        Ok(None)
    }
}
