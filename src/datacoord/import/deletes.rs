//! Imported deletes keep their own times, and rows that are imported in two phases get the time of their commit. So
//! the deletes of a backup would miss its rows. Milvus 3.0 refuses all imports of deletes for that reason.

use std::io;

use roost_core::cluster::call_error::CallError;
use roost_core::error::Rejection;
use roost_core::pb::common::{KeyValuePair, SegmentState};
use roost_core::pb::store::{self, ImportStage};
use roost_core::state::View;

use super::options;

/// Refuses an import that would bring both kinds together in a collection.
pub(super) fn check(view: &View<'_>, collection_id: i64, options: &[KeyValuePair]) -> Result<(), CallError> {
    let has_two_phases = options::has_two_phases(options);
    let is_mixed = if options::is_l0(options) {
        has_two_phases || has_job(view, collection_id, |job| job.has_two_phases)? || has_committed(view, collection_id)?
    } else {
        has_two_phases && options::of_backup(options) && has_job(view, collection_id, |job| job.is_l0)?
    };
    if is_mixed {
        let detail = "l0_import and auto_commit=false cannot be used in one collection, because the deletes would miss \
                      the committed rows; restore into a new collection without auto_commit=false";
        return Err(Rejection::ImportInvalid { detail: detail.to_owned() }.into());
    }
    Ok(())
}

fn has_job(view: &View<'_>, collection_id: i64, is_meant: fn(&store::ImportJob) -> bool) -> io::Result<bool> {
    let jobs = view.imports().jobs(None, usize::MAX)?;
    Ok(jobs.iter().any(|job| job.collection_id == collection_id && job.stage() != ImportStage::Failed && is_meant(job)))
}

/// Whether a segment has the time of a commit. It outlasts the record of its job.
fn has_committed(view: &View<'_>, collection_id: i64) -> io::Result<bool> {
    for vchannel in view.collection_by_id(collection_id)?.unwrap_or_default().vchannels {
        if view.segments().of_channel_in(&vchannel, SegmentState::Flushed)?.iter().any(|row| row.commit_ts != 0) {
            return Ok(true);
        }
    }
    Ok(false)
}
