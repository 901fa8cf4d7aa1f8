//! Collection snapshots cannot be exported: Milvus reads them from its own files, which Roost does not write.

use roost_state_machine::state::View;
use roost_state_machine::state::data::collection_snapshot::SnapshotView;

use crate::{MigrationReport, Result};

/// Reports each snapshot as lost, and refuses the export while a restore is in progress.
pub(super) fn report_snapshots(view: &View<'_>, report: &mut MigrationReport) -> Result<()> {
    let snapshots = SnapshotView::new(view.as_ref());
    for id in snapshots.ids(None)? {
        let Some(row) = snapshots.get(id)? else { continue };
        let collection = view.collection_by_id(row.collection_id)?.map_or(row.collection, |current| current.name);
        report.discard(format!(
            "The snapshot {} of collection {collection} is lost, and Milvus deletes its files: restore it first.",
            row.name.escape_debug()
        ));
    }
    for job in snapshots.jobs(None, usize::MAX)?.into_iter().filter(|job| !job.has_ended()) {
        report.refusals.add(format!(
            "The restore of a snapshot into {} has not ended: wait for it, or drop that collection.",
            job.collection
        ));
    }
    Ok(())
}
