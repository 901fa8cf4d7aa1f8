//! A delegator gets the segments of level 0 only at its start. So it must not start while a job adds some.

use std::io;

use roost_raft::kv::Read;

use crate::error::Rejection;
use crate::pb::store;
use crate::state::collection_snapshot::SnapshotView;
use crate::state::context::{CommandContext, Refusal};
use crate::state::import::ImportView;

/// The first apply version in which a first load waits for imports of deletes.
const IMPORTS_SINCE: u32 = 11;

pub(super) fn check_complete(
    ctx: &CommandContext<'_, '_>,
    collection: &store::Collection,
    is_first_load: bool,
) -> Result<(), Refusal> {
    let name = &collection.name;
    let detail = if SnapshotView::new(ctx.txn).is_restoring(collection.id)? {
        format!("collection {name} is being restored: load it when its job has completed")
    } else if is_first_load && ctx.apply_version >= IMPORTS_SINCE && imports_deletes(ctx.txn, collection.id)? {
        format!("deletes are being imported into {name}: load it when that job has ended")
    } else {
        return Ok(());
    };
    Err(Rejection::Unavailable { detail }.into())
}

fn imports_deletes(read: &dyn Read, collection_id: i64) -> io::Result<bool> {
    let imports = ImportView::new(read);
    for id in imports.open()? {
        if imports.job(id)?.is_some_and(|job| job.collection_id == collection_id && job.is_l0 && !job.has_ended()) {
            return Ok(true);
        }
    }
    Ok(false)
}
