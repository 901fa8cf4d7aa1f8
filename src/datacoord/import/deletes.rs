//! Keeps L0 imports and two-phase imports apart. Imported deletes keep their timestamps, while two-phase rows get the
//! commit timestamp, so a backup's deletes would miss its rows. Milvus 3.0 rejects all L0 imports for this reason.

use std::io;

use roost_cluster::call_error::CallError;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::common::{KeyValuePair, SegmentState};
use roost_state_machine::pb::store::{self, ImportStage};
use roost_state_machine::state::View;

use super::options;

/// Rejects an import that would mix both kinds in one collection.
pub(super) fn check(view: &View<'_>, collection_id: i64, options: &[KeyValuePair]) -> Result<(), CallError> {
    let is_two_phase = options::is_two_phase(options);
    let collection = view.collection_by_id(collection_id)?.unwrap_or_default();
    let is_mixed = if options::is_l0(options) {
        is_two_phase
            || collection.has_two_phase_import
            || has_job(view, collection_id, |job| job.has_two_phases)?
            || has_commit_ts(view, &collection)?
    } else {
        is_two_phase
            && options::is_backup(options)
            && (collection.has_l0_import || has_job(view, collection_id, |job| job.is_l0)?)
    };
    if is_mixed {
        let detail = "l0_import and auto_commit=false cannot be used in one collection, because the deletes would miss \
                      the committed rows; restore into a new collection without auto_commit=false";
        return Err(Rejection::ImportInvalid { detail: detail.to_owned() }.into());
    }
    Ok(())
}

fn has_job(view: &View<'_>, collection_id: i64, filter: fn(&store::ImportJob) -> bool) -> io::Result<bool> {
    let jobs = view.imports().jobs(None, usize::MAX)?;
    Ok(jobs.iter().any(|job| job.collection_id == collection_id && job.stage() != ImportStage::Failed && filter(job)))
}

/// Whether any segment has a commit timestamp, as those from a bundle or from Milvus may.
fn has_commit_ts(view: &View<'_>, collection: &store::Collection) -> io::Result<bool> {
    for vchannel in &collection.vchannels {
        if view.segments().by_channel_state(vchannel, SegmentState::Flushed)?.iter().any(|row| row.commit_ts != 0) {
            return Ok(true);
        }
    }
    Ok(false)
}
