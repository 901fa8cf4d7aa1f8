//! Rejects a load while a restore or import adds L0 segments, because a delegator loads them only when it starts.

use std::io;

use roost_machine::kv::Read;

use crate::error::Rejection;
use crate::pb::store;
use crate::state::data::collection_snapshot::SnapshotView;
use crate::state::data::import::ImportView;
use crate::state::{ApplyError, CommandContext};

pub(super) fn check_no_pending_l0(
    ctx: &CommandContext<'_, '_>,
    collection: &store::Collection,
    is_first_load: bool,
) -> Result<(), ApplyError> {
    let name = &collection.name;
    let detail = if SnapshotView::new(ctx.txn).is_restoring(collection.id)? {
        format!("collection {name} is being restored: load it when its job has completed")
    } else if is_first_load && ctx.rules.first_load_waits_for_l0_import() && has_l0_import(ctx.txn, collection.id)? {
        format!("deletes are being imported into {name}: load it when that job has ended")
    } else {
        return Ok(());
    };
    Err(Rejection::Unavailable { detail }.into())
}

fn has_l0_import(read: &dyn Read, collection_id: i64) -> io::Result<bool> {
    let imports = ImportView::new(read);
    for id in imports.open_job_ids()? {
        if imports.job(id)?.is_some_and(|job| job.collection_id == collection_id && job.is_l0 && !job.has_ended()) {
            return Ok(true);
        }
    }
    Ok(false)
}
