//! Finds the deletes that were written after a segment was compacted, which are in the files of its successors.
//! Queries may fall back to the old segment until the successors are indexed, and then need these deletes.

use std::collections::BTreeSet;
use std::io;

use roost_platform::objects::files::{BinlogKind, SegmentPath, with_paths};
use roost_state_machine::pb::data::{FieldBinlog, SegmentInfo};
use roost_state_machine::state::View;

/// The deletes in all segments that have replaced one segment.
#[derive(Default)]
pub struct SuccessorDeletes {
    /// With full paths.
    pub deltalogs: Vec<FieldBinlog>,
    /// The manifest paths of the Storage V3 successors.
    pub manifests: Vec<String>,
}

impl SuccessorDeletes {
    pub fn read(view: &View<'_>, segment_id: i64, root: &str) -> io::Result<Self> {
        let segments = view.segments();
        let mut stack = vec![segment_id];
        let mut seen = BTreeSet::new();
        let mut deletes = Self::default();
        while let Some(id) = stack.pop() {
            let Some(row) = segments.get(id)?.filter(|_| seen.insert(id)) else { continue };
            stack.extend(&row.compacted_to);
            if id == segment_id {
                continue;
            }
            if !row.is_v3() {
                let logs = segments.files(id)?.deltalogs;
                deletes.deltalogs.extend(with_paths(root, BinlogKind::Deltas, SegmentPath::of(&row), &logs));
            } else if row.rows > 0 {
                deletes.manifests.push(row.manifest_path);
            }
        }
        Ok(deletes)
    }

    pub fn add_to(self, info: &mut SegmentInfo) {
        info.deltalogs.extend(self.deltalogs);
        info.child_manifest_paths = self.manifests;
    }
}
