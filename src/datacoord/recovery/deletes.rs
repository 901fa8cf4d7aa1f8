//! Finds the deletes that were written after a segment was compacted, which are in the deltalogs of its successors.
//! Queries may fall back to the old segment until the successors are indexed, and then need these deletes.

use std::collections::BTreeSet;
use std::io;

use roost_core::objects::files::{BinlogKind, SegmentPath, with_paths};
use roost_core::pb::data::FieldBinlog;
use roost_core::state::View;

/// Returns the deltalogs of all segments that have replaced this one, with full paths under `root`.
pub fn successor_deltalogs(view: &View<'_>, segment_id: i64, root: &str) -> io::Result<Vec<FieldBinlog>> {
    let segments = view.segments();
    let (mut stack, mut seen, mut deltalogs) = (vec![segment_id], BTreeSet::new(), Vec::new());
    while let Some(id) = stack.pop() {
        let Some(row) = segments.get(id)?.filter(|_| seen.insert(id)) else { continue };
        stack.extend(&row.compacted_to);
        if id != segment_id {
            let location =
                SegmentPath { collection_id: row.collection_id, partition_id: row.partition_id, segment_id: id };
            deltalogs.extend(with_paths(root, BinlogKind::Deltas, location, &segments.files(id)?.deltalogs));
        }
    }
    Ok(deltalogs)
}
