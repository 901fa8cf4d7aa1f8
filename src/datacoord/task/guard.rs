//! What must hold before a node gets a task: it loses no deletes, and builds no index that older nodes cannot read
//! while they may return.

use roost_core::pb::store::{self, TaskKind};
use roost_core::state::task::missing_statistics;
use roost_core::state::vector::is_vector_field;

use super::subject::Subject;
use super::versions::{NEW_SCALAR_VERSION, NEW_VECTOR_VERSION};

/// Returns why the node would do harm. Milvus 3.0 keeps the deletes of a segment with a manifest in that manifest,
/// which Roost cannot write. 2.6 may have given a manifest to a segment of storage V2.
pub(super) fn harm(subject: &Subject, kind: TaskKind) -> Option<&'static str> {
    let by_manifest = |row: &store::Segment| row.is_v3() || (subject.node_is_3 && !row.manifest_path.is_empty());
    match kind {
        TaskKind::L0Compaction => {
            let mut segments = subject.inputs().map(|(row, _)| row).chain(subject.targets.iter().map(|(row, _)| row));
            segments.any(by_manifest).then_some("the deletes concern a segment of storage V3")
        }
        TaskKind::Sort | TaskKind::Merge | TaskKind::Cluster => subject.inputs().find_map(|(row, files)| {
            if row.is_v3() && !subject.node_is_3 {
                return Some("only a data node of Milvus 3.0 can read a segment of storage V3");
            }
            let has_deletes = files.deltalogs.iter().any(|group| !group.binlogs.is_empty());
            let lost = "a data node of Milvus 3.0 would skip the deletes that the segment's manifest lacks";
            (has_deletes && by_manifest(row)).then_some(lost)
        }),
        TaskKind::Index | TaskKind::Text | TaskKind::Json | TaskKind::Unspecified => None,
    }
}

/// Whether the node will write an index that Milvus 2.6 cannot read.
pub(super) fn uses_new_version(subject: &Subject, kind: TaskKind) -> bool {
    let has_new_scalars = subject.versions.scalar >= NEW_SCALAR_VERSION;
    let has_texts = || missing_statistics(&subject.schema, &store::SegmentFiles::default()).contains(&TaskKind::Text);
    let is_new = match kind {
        TaskKind::Index if subject.field().is_some_and(is_vector_field) => {
            subject.versions.vector >= NEW_VECTOR_VERSION
        }
        TaskKind::Index | TaskKind::Text | TaskKind::Json => has_new_scalars,
        // These build the text indexes of their new segments.
        TaskKind::Sort | TaskKind::Merge | TaskKind::Cluster => has_new_scalars && has_texts(),
        TaskKind::L0Compaction | TaskKind::Unspecified => false,
    };
    is_new && subject.node_is_3
}
