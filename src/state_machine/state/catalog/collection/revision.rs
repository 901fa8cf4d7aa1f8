//! A collection's revision is the Raft log index of its last change. Callers can make a change conditional on the
//! revision that they read. Every write of the row bumps it, which covers all that DescribeCollection shows. Raft log
//! indexes are never reused, so a dropped and recreated collection has a different revision.

use crate::pb::store;
use crate::state::CommandContext;
use crate::state::engine::tables::COLLECTIONS;

/// The revision of collections that have none recorded. No command has this index, because the Raft log starts with the
/// membership.
const LEGACY_REVISION: u64 = 1;

/// Sets the revision of a new or changed row and writes it.
pub(crate) fn save(ctx: &mut CommandContext<'_, '_>, row: &mut store::Collection) {
    row.revision = ctx.index;
    COLLECTIONS.put(ctx.txn, &row.id, row);
}

impl store::Collection {
    /// Returns the revision. It is never 0, and differs after every visible change.
    pub fn revision(&self) -> u64 {
        self.revision.max(LEGACY_REVISION)
    }
}
