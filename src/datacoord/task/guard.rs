//! Safety checks before a task is sent to a node: the task must not lose deletes, nor build an index that older nodes
//! cannot read while a rollback is still possible.

use roost_state_machine::pb::store::{self, TaskKind};
use roost_state_machine::state::catalog::index_kind::{NEW_SCALAR_VERSION, NEW_VECTOR_VERSION};
use roost_state_machine::state::catalog::vector::is_vector_field;
use roost_state_machine::state::data::segment::V3;
use roost_state_machine::state::data::task::missing_statistics;

use super::input::TaskInput;

/// Returns why the task is unsafe on its node.
pub(super) fn why_unsafe(input: &TaskInput, kind: TaskKind) -> Option<&'static str> {
    let mut segments = input.inputs().map(|(row, _)| row).chain(input.targets.iter().map(|(row, _)| row));
    if !input.node_is_v3 {
        let needs_v3 = input.storage_version == V3 || segments.any(store::Segment::is_v3);
        return needs_v3.then_some("only a data node of Milvus 3.0 can work with a segment of storage V3");
    }
    // Milvus 2.6 may have given a V2 segment a manifest, in an older format. A 3.0 node looks for deletes only there.
    let has_old_manifest = |row: &store::Segment| !row.is_v3() && !row.manifest_path.is_empty();
    let loses_deletes = match kind {
        TaskKind::L0Compaction => segments.any(has_old_manifest),
        TaskKind::Sort | TaskKind::Merge | TaskKind::Cluster => input
            .inputs()
            .any(|(row, files)| has_old_manifest(row) && files.deltalogs.iter().any(|group| !group.binlogs.is_empty())),
        TaskKind::Index | TaskKind::Text | TaskKind::Json | TaskKind::Unspecified => false,
    };
    loses_deletes.then_some("a data node of Milvus 3.0 would skip the deletes that the segment's manifest lacks")
}

/// Whether the node will write an index that Milvus 2.6 cannot read.
pub(super) fn uses_new_version(input: &TaskInput, kind: TaskKind) -> bool {
    let has_new_scalars = input.versions.scalar >= NEW_SCALAR_VERSION;
    let has_text_index =
        || missing_statistics(&input.schema, &store::SegmentFiles::default()).contains(&TaskKind::Text);
    let is_new = match kind {
        TaskKind::Index if input.field().is_some_and(is_vector_field) => input.versions.vector >= NEW_VECTOR_VERSION,
        TaskKind::Index | TaskKind::Text | TaskKind::Json => has_new_scalars,
        // These tasks also build the text indexes of their output segments.
        TaskKind::Sort | TaskKind::Merge | TaskKind::Cluster => has_new_scalars && has_text_index(),
        TaskKind::L0Compaction | TaskKind::Unspecified => false,
    };
    is_new && input.node_is_v3
}
