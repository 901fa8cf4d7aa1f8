//! The revision of a collection: the log index of its last change. Callers can make a change conditional on the
//! revision that they read. Every change of the row counts, because descriptions show nothing else. Indexes are never
//! reused, so a collection that is dropped and created again has another revision.

use crate::pb::store;
use crate::state::context::CommandContext;
use crate::state::tables::COLLECTIONS;

/// Older apply versions do not record revisions.
const SINCE: u32 = 6;
/// The revision of collections that have none recorded. No command has this index, because the log begins with the
/// members.
const UNCOUNTED: u64 = 1;

/// Sets the revision of a new or changed row and writes it.
pub(in crate::state) fn save(ctx: &mut CommandContext<'_, '_>, row: &mut store::Collection) {
    if ctx.apply_version >= SINCE {
        row.revision = ctx.index;
    }
    COLLECTIONS.put(ctx.txn, &row.id, row);
}

impl store::Collection {
    /// Returns the revision. It is never 0, and differs after every visible change.
    pub fn revision(&self) -> u64 {
        self.revision.max(UNCOUNTED)
    }
}
