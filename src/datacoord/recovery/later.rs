//! Deletes that were written after a segment was compacted. They are in the files of the segments that replaced it.
//! Queries may return to the old segment until the new ones have their indexes, and need these deletes then.

use std::collections::BTreeSet;
use std::io;

use roost_core::objects::files::{Kind, Place, with_paths};
use roost_core::pb::data::FieldBinlog;
use roost_core::state::View;

/// Returns the deletes in all segments that have replaced this one, with the names of their files below `root`.
pub fn later_deletes(view: &View<'_>, segment_id: i64, root: &str) -> io::Result<Vec<FieldBinlog>> {
    let segments = view.segments();
    let (mut open, mut seen, mut found) = (vec![segment_id], BTreeSet::new(), Vec::new());
    while let Some(id) = open.pop() {
        let Some(row) = segments.get(id)?.filter(|_| seen.insert(id)) else { continue };
        open.extend(&row.compacted_to);
        if id != segment_id {
            let place = Place { collection_id: row.collection_id, partition_id: row.partition_id, segment_id: id };
            found.extend(with_paths(root, Kind::Deltas, place, &segments.files(id)?.deltalogs));
        }
    }
    Ok(found)
}
