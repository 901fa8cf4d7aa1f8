//! Enumerates the files that the metadata references: those of collections, of their snapshots, and of dropped
//! collections that can still be undropped.

use std::io;

use roost_platform::objects::files::segment_file_paths;
use roost_raft::kv::Read;
use roost_state_machine::pb::common::SegmentState;
use roost_state_machine::pb::store::{self, DroppedState};
use roost_state_machine::state::View;
use roost_state_machine::state::data::collection_snapshot::SnapshotView;
use roost_state_machine::state::data::garbage::ScanFindings;
use roost_state_machine::state::engine::tables::INDEXES;
use roost_state_machine::state::undrop::UndropView;

const PAGE_SIZE: usize = 1024;

/// Visits every binlog and index file, with the id of the collection or snapshot that needs it.
pub(super) fn for_each_file(read: &dyn Read, mut visit: impl FnMut(i64, &str) -> io::Result<()>) -> io::Result<()> {
    let mut visit_all = |owner, names: Vec<String>| names.iter().try_for_each(|name| visit(owner, name));
    for_each_segment(read, |segment| visit_all(segment.collection_id, live_files(read, segment)?))?;
    let snapshots = SnapshotView::new(read);
    for snapshot in snapshots.ready()? {
        snapshots.for_each_segment(snapshot.id, |entry| match (&entry.segment, &entry.files) {
            (Some(segment), Some(files)) => visit_all(snapshot.id, segment_file_paths(segment, files, &entry.indexes)),
            _ => Ok(()),
        })?;
    }
    let view = View::new(read);
    let dropped = UndropView::new(read);
    for collection in dropped.restorable()? {
        for id in dropped.segments(collection.id, None, usize::MAX)? {
            let Some(segment) = view.segments().get(id)? else { continue };
            visit_all(
                collection.id,
                segment_file_paths(&segment, &view.segments().files(id)?, &dropped.segment_indexes(id)?),
            )?;
        }
    }
    Ok(())
}

pub(super) fn for_each_segment(
    read: &dyn Read,
    mut visit: impl FnMut(&store::Segment) -> io::Result<()>,
) -> io::Result<()> {
    let mut after = None;
    loop {
        let page = View::new(read).segments().page(after, PAGE_SIZE)?;
        let Some(last) = page.last() else { return Ok(()) };
        after = Some(last.id);
        page.iter().try_for_each(&mut visit)?;
    }
}

/// Returns the files that the segment's collection needs.
pub(super) fn live_files(read: &dyn Read, segment: &store::Segment) -> io::Result<Vec<String>> {
    // A segment that is being restored references files that have not been copied yet.
    if matches!(segment.state(), SegmentState::Dropped | SegmentState::Importing) {
        return Ok(Vec::new());
    }
    let view = View::new(read);
    let mut indexes = Vec::new();
    for index in view.tasks().indexes(segment.id)? {
        if INDEXES.get(read, &(index.collection_id, index.index_id))?.is_some() {
            indexes.push(index);
        }
    }
    Ok(segment_file_paths(segment, &view.segments().files(segment.id)?, &indexes))
}

/// Adds the missing files of a collection or snapshot under its name.
pub(super) fn add_missing(read: &dyn Read, owner: i64, files: u64, findings: &mut ScanFindings) -> io::Result<()> {
    let view = View::new(read);
    if let Some(collection) = view.collection_by_id(owner)? {
        let database = view.database_by_id(collection.database_id)?.unwrap_or_default();
        findings.add_missing(&format!("{}.{}", database.name, collection.name), files);
    } else if let Some(store::CollectionSnapshot { database, collection, name, .. }) =
        SnapshotView::new(read).get(owner)?
    {
        findings.add_missing(&format!("{database}.{collection} (snapshot {name})"), files);
    } else if let Some(dropped) = UndropView::new(read).get(owner)?.filter(|row| row.state() == DroppedState::Kept) {
        // Count 0 files: missing files put GC on hold, and dropping the collection is how operators clear that.
        findings.add_missing(
            &format!("{}.{} (dropped; {files} files needed for an undrop are missing)", dropped.database, dropped.name),
            0,
        );
    }
    Ok(())
}
