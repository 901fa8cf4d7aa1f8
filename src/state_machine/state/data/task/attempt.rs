//! What an attempt records of its collection when it is assigned.

use crate::pb::store::{self, TaskKind};
use crate::state::cluster::worker;
use crate::state::engine::tables::COLLECTIONS;
use crate::state::{ApplyError, CommandContext};

/// Returns the expiry rule by which an attempt that starts now would discard rows.
pub(super) fn expiry_rule(ctx: &CommandContext<'_, '_>, task: &store::Task) -> Result<String, ApplyError> {
    let rewrites = matches!(task.kind(), TaskKind::Sort | TaskKind::Merge | TaskKind::Cluster);
    if !rewrites || !ctx.rules.attempts_record_expiry_rule() {
        return Ok(String::new());
    }
    Ok(COLLECTIONS.get(ctx.txn, &task.collection_id)?.map(|row| row.expiry_rule()).unwrap_or_default())
}

/// Returns the schema version of the segments that an attempt which starts now would write. After a move back, Milvus
/// builds no index for a segment that is behind a schema with functions.
pub(super) fn schema_version(ctx: &CommandContext<'_, '_>, task: &store::Task) -> Result<i32, ApplyError> {
    if !ctx.rules.backfills_functions() || !worker::is_rollback_blocked(ctx.txn)? {
        return Ok(0);
    }
    Ok(COLLECTIONS.get(ctx.txn, &task.collection_id)?.map_or(0, |row| row.schema_version))
}
