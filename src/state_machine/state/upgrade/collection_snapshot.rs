//! Before apply version 12, a collection with segments of Storage V3 could have no snapshot.

use roost_machine::kv::Read;

use crate::error::Rejection;
use crate::state::ApplyError;
use crate::state::data::segment::SegmentView;

const MAX_SCANNED_SEGMENTS: usize = 256;

/// No table lists Storage V3 segments by collection. If there are too many to scan, assume the collection has some.
pub(crate) fn check_no_storage_v3(read: &dyn Read, collection_id: i64) -> Result<(), ApplyError> {
    let segments = SegmentView::new(read).v3_segments(MAX_SCANNED_SEGMENTS)?;
    if segments.len() == MAX_SCANNED_SEGMENTS || segments.iter().any(|segment| segment.collection_id == collection_id) {
        let detail = "Roost does not support snapshots with segments of Storage V3".to_owned();
        return Err(Rejection::Unimplemented { detail }.into());
    }
    Ok(())
}
