//! The files with the rows that some record promises: those of collections, of their snapshots, and of dropped
//! collections that can be brought back.

use std::io;

use roost_core::objects::files::recorded;
use roost_core::pb::common::SegmentState;
use roost_core::pb::store::{self, DroppedState};
use roost_core::state::View;
use roost_core::state::collection_snapshot::SnapshotView;
use roost_core::state::garbage::Findings;
use roost_core::state::tables::INDEXES;
use roost_core::state::undrop::UndropView;
use roost_raft::kv::Read;

/// Segments that are read at once.
const PAGE: usize = 1024;

/// Visits the logs and index files, each with the id of the collection or snapshot that needs it.
pub(super) fn for_each_file(read: &dyn Read, mut visit: impl FnMut(i64, &str) -> io::Result<()>) -> io::Result<()> {
    let mut visit_all = |owner, names: Vec<String>| names.iter().try_for_each(|name| visit(owner, name));
    for_each_segment(read, |segment| visit_all(segment.collection_id, live_files(read, segment)?))?;
    let snapshots = SnapshotView::new(read);
    for snapshot in snapshots.ready()? {
        snapshots.for_each_segment(snapshot.id, |member| match (&member.segment, &member.files) {
            (Some(segment), Some(files)) => visit_all(snapshot.id, recorded(segment, files, &member.indexes)),
            _ => Ok(()),
        })?;
    }
    let (view, dropped) = (View::new(read), UndropView::new(read));
    for collection in dropped.kept()? {
        for id in dropped.segments(collection.id, None, usize::MAX)? {
            let Some(segment) = view.segments().get(id)? else { continue };
            visit_all(collection.id, recorded(&segment, &view.segments().files(id)?, &dropped.indexes_of(id)?))?;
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
        let page = View::new(read).segments().page(after, PAGE)?;
        let Some(last) = page.last() else { return Ok(()) };
        after = Some(last.id);
        page.iter().try_for_each(&mut visit)?;
    }
}

/// Returns the files that the segment's collection needs.
pub(super) fn live_files(read: &dyn Read, segment: &store::Segment) -> io::Result<Vec<String>> {
    // The records of a restore name files that a node is still to copy.
    if matches!(segment.state(), SegmentState::Dropped | SegmentState::Importing) {
        return Ok(Vec::new());
    }
    let (view, mut indexes) = (View::new(read), Vec::new());
    for built in view.tasks().indexes(segment.id)? {
        if INDEXES.get(read, &(built.collection_id, built.index_id))?.is_some() {
            indexes.push(built);
        }
    }
    Ok(recorded(segment, &view.segments().files(segment.id)?, &indexes))
}

/// Adds the missing files of a collection or snapshot under its name.
pub(super) fn add_missing(read: &dyn Read, owner: i64, files: u64, findings: &mut Findings) -> io::Result<()> {
    let view = View::new(read);
    if let Some(collection) = view.collection_by_id(owner)? {
        let database = view.database_by_id(collection.database_id)?.unwrap_or_default();
        findings.add_missing(&format!("{}.{}", database.name, collection.name), files);
    } else if let Some(store::CollectionSnapshot { database, collection, name, .. }) =
        SnapshotView::new(read).get(owner)?
    {
        findings.add_missing(&format!("{database}.{collection} (snapshot {name})"), files);
    } else if let Some(dropped) = UndropView::new(read).get(owner)?.filter(|row| row.state() == DroppedState::Kept) {
        // Counted files hold deletions back, and a drop is how operators give up a collection that lacks some.
        findings.add_missing(
            &format!("{}.{} (dropped, and lacks {files} files to return)", dropped.database, dropped.name),
            0,
        );
    }
    Ok(())
}
