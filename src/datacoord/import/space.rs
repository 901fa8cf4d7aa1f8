//! Chooses the size of an import's segments.

use std::io;

use roost_state_machine::pb::store;

use crate::compaction::max_segment_bytes;
use crate::context::TermContext;

pub(super) fn segment_bytes(ctx: &TermContext, job: &store::ImportJob) -> io::Result<i64> {
    let config = ctx.config.get();
    if job.is_l0 {
        return Ok(i64::try_from(config.tasks.import_delete_segment_bytes).unwrap_or(i64::MAX));
    }
    let view = ctx.leader.view()?;
    let schema = view.collection_by_id(job.collection_id)?.unwrap_or_default().decoded_schema()?;
    let bytes = max_segment_bytes(&schema, &view.indexes(job.collection_id)?, &config.compaction);
    Ok(i64::try_from(bytes).unwrap_or(i64::MAX))
}
