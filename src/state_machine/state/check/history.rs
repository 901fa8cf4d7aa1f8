//! Consistency checks for the history of collections.

use prost::Message;

use super::checker::Checker;
use crate::state::data::history::{HISTORIES, HistoryView, SEGMENT_VERSIONS, VERSIONS};
use crate::state::engine::tables::SEGMENTS;

pub(super) fn check(checker: &mut Checker<'_>) {
    checker.for_each(&HISTORIES, |row, id, history| {
        let is_known = HistoryView::new(row.read).is_known(*id)?;
        row.require(is_known, "its collection is gone");
        let versions = VERSIONS.page(row.read, id, None, usize::MAX)?;
        let is_complete = versions.iter().map(|((_, number), _)| *number).eq(history.first..history.next);
        row.require(is_complete, "its versions have other numbers");
        let bytes = versions.iter().map(|(_, version)| version.encoded_len() as u64).sum();
        row.require_count("bytes", history.bytes, bytes);
        Ok(())
    });
    checker.for_each(&VERSIONS, |row, (id, _), _| row.require_key(&HISTORIES, id));
    checker.for_each(&SEGMENT_VERSIONS, |row, id, _| row.require_key(&SEGMENTS, id));
}
